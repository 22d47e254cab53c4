/** Which member the page uses. It is checked every few seconds, and replaced by another one when it fails. */

import { Cell } from "../model/cell";

export type LinkState = "connected" | "no leader" | "lost";

export const endpoint = new Cell(location.origin);
export const linkState = new Cell<LinkState>("connected");

/**
 * What the member knew when it served the page. certificate: the browser has presented one. user: the user
 * that it names. origins: the members, which the page's Content-Security-Policy lets it reach.
 */
export const session = { certificate: false, user: "", origins: [] as string[] };

let leaving = new AbortController();
endpoint.subscribe(() => {
  leaving.abort();
  leaving = new AbortController();
});

/** Ends a request when the page leaves its member. One whose host has lost its power would never answer. */
export const untilLeft = () => leaving.signal;

const CHECK_INTERVAL_MS = 3000;
const CHECK_LIMIT_MS = 4000;

/** Like `fetch`. Another origin gets the browser's client certificate only on request. */
export function send(origin: string, path: string, init: RequestInit): Promise<Response> {
  return fetch(origin + path, {
    ...init,
    cache: "no-store",
    credentials: session.certificate ? "include" : "same-origin",
  });
}

async function stateOf(origin: string): Promise<LinkState> {
  try {
    const signal = AbortSignal.timeout(CHECK_LIMIT_MS);
    const response = await send(origin, "/readyz/linearizable_read", { signal });
    await response.text();
    return response.ok ? "connected" : "no leader";
  } catch {
    return "lost";
  }
}

async function choose(): Promise<void> {
  const used = endpoint.value;
  const own = await stateOf(used);
  linkState.value = own;
  if (own === "connected") return;
  const others = [location.origin, ...session.origins].filter((origin) => origin !== used);
  const states = await Promise.all(others.map(stateOf));
  const wanted: LinkState[] = own === "lost" ? ["connected", "no leader"] : ["connected"];
  const best = wanted.find((state) => states.includes(state));
  if (best) {
    endpoint.value = others[states.indexOf(best)] ?? used;
    linkState.value = best;
  }
}

let choosing: Promise<void> | undefined;

/** Check the member now. Returns whether one serves afterwards. */
export async function checkLink(): Promise<boolean> {
  await (choosing ??= choose().finally(() => (choosing = undefined)));
  return linkState.value === "connected";
}

export function keepLink(): void {
  setInterval(() => document.hidden || checkLink(), CHECK_INTERVAL_MS);
}
