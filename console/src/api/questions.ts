/** Asks the member, which answers with the code of `etcd-pyctl`, as this user. console/README.md lists the questions. */

import { type Bytes, EMPTY } from "../model/bytes";
import type { KeyChange } from "../model/changeSet";
import { type Phrase, said } from "../model/phrases";
import { t, type Text } from "../strings";
import { ApiError, atAnyMember, post } from "./gateway";
import { user } from "./identity";

/** Above the member's own limits, which have better messages. */
const LIMIT_MS = 70_000;
const CHANGING = ["halt", "resume", "promote", "undo", "write", "propose", "close"];
const SHOWN_REFUSALS = 3;

/** By the codes of the guard of writes. */
const REFUSALS: Record<string, Text | undefined> = {
  "mass-deletion": "Most keys of {key} would be deleted.",
  "lost-users": "The password file {key} would lose most of its users.",
  unsealed: "{key} is sealed, and would become plain text.",
  "private-key": "{key} has a private key that must not be stored in plain text.",
  "stand-in": "{key} would get a placeholder instead of its content.",
  "bad-seal": "The sealed text cannot be opened as the value of {key}.",
  "replaced-pair": "{key} is sealed for a key pair that was replaced.",
  "missing-pair": "Hosts lack the key pair that opens {key}.",
};

/** What each question gets besides its own fields. */
export const scope = { agents: EMPTY };

/** Nothing was written, because a key is no longer as the user has seen it. */
export class KeysChanged extends Error {}

type Failure = { phrase?: Phrase; isConflict?: true; refusals?: Record<"code" | "key" | "cause", string>[] };

function translated(error: Error): never {
  const { phrase, isConflict, refusals }: Failure = error instanceof ApiError ? error.details : {};
  if (phrase) throw new (isConflict ? KeysChanged : Error)(said(phrase));
  if (!refusals) throw error;
  const lines = refusals
    .slice(0, SHOWN_REFUSALS)
    .map(({ code, key, cause }) => (REFUSALS[code] ? `${t(REFUSALS[code], { key })} (${cause})` : cause));
  if (refusals.length > lines.length)
    lines.push(t("and {count} more", { count: refusals.length - lines.length }));
  throw new Error(`${t("Nothing was written.")} ${lines.join(" ")}`);
}

/** `costS`: the processor time that the answer has taken. */
export function inquireWithCost<T>(name: string, fields: object): Promise<{ answer: T; costS: number }> {
  const request = { ...fields, ...scope, user: user().name };
  const once = async () => (await post(`/console/ask/${name}`, request, { limitMs: LIMIT_MS })).json();
  return atAnyMember(once, !CHANGING.includes(name)).catch(translated);
}

export const inquire = async <T>(name: string, fields: object) =>
  (await inquireWithCost<T>(name, fields)).answer;

/** A change as it travels. */
export type SentChange = { key: Bytes; value: string | null; old: string | null; seen: string };

const decoded = (text: string | null) => (text === null ? undefined : (atob(text) as Bytes));

export const received = (changes: SentChange[]): KeyChange[] =>
  changes.map(({ key, value, old, seen }) => ({
    key,
    value: decoded(value),
    old: decoded(old),
    seen: BigInt(seen),
  }));

export const sent = (changes: KeyChange[]) =>
  changes.map(({ key, value, seen }) => ({
    key,
    value: value === undefined ? null : btoa(value),
    seen: String(seen),
  }));
