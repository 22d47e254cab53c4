/** The frame of the page: navigation, the state of the connection, signing in, and the keyboard. */

import { useEffect, useErrorBoundary, useLayoutEffect } from "preact/hooks";
import { mustSignIn, signIn } from "./api/gateway";
import { begin, identify, identity, user } from "./api/identity";
import { readable } from "./api/keys";
import { endpoint, linkState } from "./api/link";
import icon from "./icon.svg";
import { EMPTY, unescaped } from "./model/bytes";
import { below, without } from "./model/spans";
import { type Text, t, setLanguage } from "./strings";
import { ask, Dialog, Overlays } from "./ui/dialogs";
import { useCell, useLoad } from "./ui/hooks";
import { Field, Problem, Table, Wait } from "./ui/parts";
import { language, link, place, servicesPrefix, theme } from "./ui/place";
import { Access } from "./views/access/Access";
import { Audit } from "./views/Audit";
import { Cluster } from "./views/cluster/Cluster";
import { Fleet } from "./views/fleet/Fleet";
import { prefixOf } from "./views/fleet/hosts";
import { Keys } from "./views/keys/Keys";
import { Layers } from "./views/layers/Layers";
import { Leases } from "./views/Leases";
import { Overview } from "./views/overview/Overview";
import { Search } from "./views/Search";
import { Watch } from "./views/Watch";

const VIEWS = [
  { name: "overview", title: "Overview", View: Overview },
  { name: "keys", title: "Keys", View: Keys },
  { name: "search", title: "Search", View: Search },
  { name: "layers", title: "Layers", View: Layers },
  { name: "watch", title: "Watch", View: Watch },
  { name: "cluster", title: "Cluster", View: Cluster },
  { name: "fleet", title: "Fleet", View: Fleet },
  { name: "access", title: "Access", View: Access },
  { name: "leases", title: "Leases", View: Leases },
  { name: "audit", title: "Audit", View: Audit },
] as const;

/** Whether the user's roles let a view show anything. One that is not in the menu still opens by its URL. */
function mayOpen(view: (typeof VIEWS)[number]["name"]): boolean {
  switch (view) {
    case "audit":
      return user().isRoot;
    case "leases": // The list is refused for one unreadable key with a lease.
      return !user().readable.reduce(without, [below(EMPTY)]).length;
    case "fleet":
      return [prefixOf("status"), prefixOf("rollout"), unescaped(servicesPrefix.value)].some(
        (prefix) => readable(below(prefix)).length,
      );
    case "keys":
    case "search":
    case "layers":
    case "watch":
      return user().readable.length > 0;
    default:
      return true;
  }
}

const SHORTCUTS: [string, Text][] = [
  ["/", "Go to the search field"],
  ["↑ ↓ Home End", "Move in the tree"],
  ["→ ←", "Open or close a directory"],
  ["Enter", "Show a key"],
  ["Space", "Mark a key or a directory"],
  ["Ctrl+Enter", "Save the value"],
  ["Esc", "Close a dialog"],
  ["?", "Show this help"],
];

function help() {
  ask({
    title: t("Keyboard"),
    children: (
      <>
        <Table
          label={t("Keyboard")}
          heads={[t("Shortcut"), t("Action")]}
          items={SHORTCUTS}
          keyOf={([keys]) => keys}
        >
          {([keys, action]) => [<kbd>{keys}</kbd>, t(action)]}
        </Table>
        <p>{t("In keys, \\xNN is one byte and \\\\ is a backslash.")}</p>
        <a href="licenses.txt" target="_blank">
          {t("Licences of the libraries")}
        </a>
      </>
    ),
  });
}

function onKey(event: KeyboardEvent) {
  const target = event.composedPath()[0] as HTMLElement;
  const isTyping = target.isContentEditable || target.matches?.("input, textarea, select");
  if (isTyping || event.ctrlKey || event.metaKey || document.querySelector("dialog")) return;
  if (event.key === "?") help();
  else if (event.key === "/") document.getElementById("search")?.focus();
  else return;
  event.preventDefault();
}

export function App() {
  const chosen = useCell(language);
  const colours = useCell(theme);
  const who = useCell(identity);
  const { view } = useCell(place);
  const isAsked = useCell(mustSignIn);
  const started = useLoad(() => begin().then(() => true), []);
  const { name, title, View } = VIEWS.find((each) => each.name === view) ?? VIEWS[0];
  setLanguage(chosen);
  useLayoutEffect(() => {
    document.documentElement.lang = chosen;
    document.documentElement.dataset.theme = colours;
    document.title = `${t(title)} · etcd-py`;
  });
  useEffect(() => addEventListener("keydown", onKey), []);

  return (
    <>
      <header>
        <strong class="brand">
          <img src={icon} alt="" width={22} height={22} /> etcd-py
        </strong>
        <nav>
          {VIEWS.filter((each) => !who || mayOpen(each.name)).map((each) => (
            <a href={link(each.name)} aria-current={each.name === name ? "page" : undefined}>
              {t(each.title)}
            </a>
          ))}
        </nav>
        <span class="quiet" title={t("The member that this page uses")}>
          {who?.name && <bdi>{who.name} @</bdi>}
          {new URL(useCell(endpoint)).host}
        </span>
        <select
          aria-label={t("Colours")}
          value={colours}
          onChange={(event) => (theme.value = event.currentTarget.value)}
        >
          <option value="auto">{t("Automatic")}</option>
          <option value="light">{t("Light")}</option>
          <option value="dark">{t("Dark")}</option>
        </select>
        <select
          aria-label={t("Language")}
          value={chosen}
          onChange={(event) => (language.value = event.currentTarget.value)}
        >
          <option value="en">English</option>
          <option value="zh">中文</option>
        </select>
        <button aria-label={t("Keyboard")} onClick={help}>
          ?
        </button>
        {/* A new page has neither the token nor anything that was read with it. */}
        {who?.name && (
          <button class="sign-out" onClick={() => location.reload()}>
            {t("Sign out")}
          </button>
        )}
      </header>
      <main>
        <h1 class="unseen">{t(title)}</h1>
        <LinkNotice />
        {who ? <Guarded key={`${name} ${who.name}`} View={View} /> : <Wait of={started}>{() => null}</Wait>}
        <Overlays />
        {isAsked && <SignIn />}
      </main>
    </>
  );
}

/** An error in one view does not end the page, which has the drafts. */
function Guarded({ View }: { View: () => preact.ComponentChildren }) {
  const [error] = useErrorBoundary((error) => reportError(error));
  return error ? <Problem error={String(error)} /> : <View />;
}

function LinkNotice() {
  const state = useCell(linkState);
  if (state === "connected") return null;
  const cause = state === "lost" ? t("The connection is lost.") : t("The member has no leader.");
  return <Problem error={`${cause} ${t("Trying all members again. What you have typed is kept.")}`} />;
}

function SignIn() {
  const former = identity.value?.name;

  async function run(field: (name: string) => string) {
    await signIn(field("name"), field("password"));
    await identify(field("name"));
    mustSignIn.value = false;
  }

  return (
    <Dialog title={t("Sign in")} action={t("Sign in")} run={run}>
      <Field label={t("User")}>
        {/* Drafts and what was read belong to the former user. Another one needs a new page. */}
        <input name="name" required autocomplete="username" defaultValue={former} readOnly={!!former} />
      </Field>
      <Field label={t("Password")}>
        <input name="password" type="password" autocomplete="current-password" />
      </Field>
      {location.protocol === "http:" && (
        <p class="quiet">{t("Without TLS, the password is sent unencrypted.")}</p>
      )}
      {former && (
        <button type="button" onClick={() => location.reload()}>
          {t("Sign out")}
        </button>
      )}
    </Dialog>
  );
}
