/** What to hide in values. The member finds the secrets, by the rules of the commands. */

import type { Bytes } from "../model/bytes";
import type { KeyChange } from "../model/changeSet";
import { SECRETS } from "../model/constants";
import { inquire } from "./questions";

/** Of the values in one question; a larger value is sent alone. */
const PORTION_BYTES = 1_000_000;

/** `isCovered`: any value of the key can have a secret. `badSeal`: why its sealed text cannot be opened. */
interface Verdict {
  isCovered: boolean;
  isSealed?: boolean;
  badSeal?: string;
}

/** `parts`: what `shown` hides. */
export type Masked = Verdict & { shown: Bytes; parts: string[] };

export type Valued = { key: Bytes; value?: Bytes };

function masked(
  value: string,
  { places, ...verdict }: Verdict & { places: [number, number, string][] },
): Masked {
  let [shown, at] = ["", 0];
  for (const [start, end, mask] of places) [shown, at] = [shown + value.slice(at, start) + mask, end];
  const parts = places.map(([start, end]) => value.slice(start, end));
  return { ...verdict, shown: (shown + value.slice(at)) as Bytes, parts };
}

/** One for each pair. The declarations that `changes` would write count too. */
export async function masksOf(pairs: Valued[], changes: KeyChange[] = []): Promise<Masked[]> {
  const encoded = ({ key, value }: Valued) => [key, btoa(value ?? "")];
  const declarations = changes
    .filter(({ key, value }) => key.startsWith(SECRETS) && value !== undefined)
    .map(encoded);
  const portions: Valued[][] = [];
  let room = 0;
  for (const pair of pairs) {
    const size = 4 * pair.key.length + (pair.value?.length ?? 0) + 10;
    if (size > room) (portions.push([]), (room = PORTION_BYTES));
    portions.at(-1)?.push(pair);
    room -= size;
  }
  const found: Masked[][] = [];
  for (const portion of portions) {
    const answers = await inquire<Parameters<typeof masked>[1][]>("mask", {
      values: portion.map(encoded),
      declarations,
    });
    found.push(answers.map((answer, at) => masked(portion[at]?.value ?? "", answer)));
  }
  return found.flat();
}
