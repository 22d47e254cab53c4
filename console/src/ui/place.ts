/** What the page remembers: the view in the URL's fragment, which no server receives, and preferences. */

import { scope } from "../api/questions";
import { type Bytes, escaped, unescaped } from "../model/bytes";
import { Cell } from "../model/cell";

function parse() {
  const [path = "", query] = location.hash.split(/\?(.*)/s);
  return { view: path.replace(/^#\/?/, "") || "overview", query: new URLSearchParams(query) };
}

export const place = new Cell(parse());
addEventListener("hashchange", () => (place.value = parse()));

/** Empty parameters are left out. */
export function link(view: string, parameters: Record<string, string> = {}): string {
  const query = new URLSearchParams(Object.entries(parameters).filter(([, value]) => value));
  return `#/${view}${query.size ? `?${String(query).replaceAll("%2F", "/")}` : ""}`;
}

export const keyLink = (key: Bytes) => link("keys", { key: escaped(key) });

/** Change parameters of the present view. */
export function go(changes: Record<string, string>): void {
  location.hash = link(place.value.view, { ...Object.fromEntries(place.value.query), ...changes });
  place.value = parse();
}

/** Kept in the browser. Only choices of appearance and prefixes are, never a token, a key or a value. */
function preference(name: string, usual: string): Cell<string> {
  try {
    const cell = new Cell(localStorage.getItem(name) ?? usual);
    cell.subscribe(() => localStorage.setItem(name, cell.value));
    return cell;
  } catch {
    return new Cell(usual); // The browser's settings forbid storage.
  }
}

export const theme = preference("theme", "auto");
export const language = preference("language", navigator.language.startsWith("zh") ? "zh" : "en");
export const separator = preference("separator", "/");
export const agentsPrefix = preference("agents", "/_agents");
export const servicesPrefix = preference("services", "/services/");

const setScope = () => (scope.agents = unescaped(agentsPrefix.value));
setScope();
agentsPrefix.subscribe(setScope);
