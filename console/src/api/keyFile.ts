/** Reads a file of keys. The member does that with the code of `etcd-pyctl apply`, so the results are the same. */

import type { Bytes } from "../model/bytes";
import { changeOf, type KeyChange } from "../model/changeSet";
import { below, rangeOf } from "../model/spans";
import { stored } from "./changeSet";
import { call, post } from "./gateway";

/** Above the member's own limit, which has a better message. */
const LIMIT_MS = 70_000;

/** The suffix of `name` tells the format. `keys`: as the option --keys of `apply`. */
export interface KeyFile {
  name: string;
  content: Bytes;
  prefix: Bytes;
  keys?: string;
}

type Answer = { keys?: [string, string][]; warnings: string[]; has_any?: string[]; has_prefix?: string };

const decoded = (text: string) => atob(text) as Bytes;

/** Whether the keys have the prefix already can depend on the store, which only this page's user may read. */
async function reply({ has_any, has_prefix = "" }: Answer): Promise<boolean> {
  if (has_any) return (await stored(has_any.map(decoded), true)).size > 0;
  return (await call("Range", { ...rangeOf(below(decoded(has_prefix))), count_only: true })).count > 0n;
}

/** The changes that make the store agree with the file. */
export async function planImport(file: KeyFile): Promise<{ changes: KeyChange[]; warnings: string[] }> {
  const request = {
    ...file,
    content: btoa(file.content),
    prefix: btoa(file.prefix),
    answers: [] as boolean[],
  };
  for (;;) {
    const response = await post("/console/import", request, { signal: AbortSignal.timeout(LIMIT_MS) });
    const answer: Answer = await response.json();
    if (!answer.keys) {
      request.answers.push(await reply(answer));
      continue;
    }
    const wanted = answer.keys.map(([key, value]) => [decoded(key), decoded(value)] as const);
    const present = await stored(wanted.map(([key]) => key));
    const changes = wanted.map(([key, value]) => changeOf(key, value, present.get(key)));
    return { changes: changes.filter(({ value, old }) => value !== old), warnings: answer.warnings };
  }
}
