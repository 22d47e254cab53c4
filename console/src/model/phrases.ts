/** The member's sentences. Each has a code of etcd_fleet/protocol/wording.py, and its values. */

import CHINESE from "../phrases.json";
import { filled, speaksChinese } from "../strings";

export type Phrase =
  string | number | Phrase[] | { code: string; text: string; values: Record<string, Phrase> };

/** A code that this page does not know, from a newer member, stays in English. */
export function said(phrase: Phrase): string {
  if (Array.isArray(phrase)) return phrase.map(said).join(", ");
  if (typeof phrase !== "object") return String(phrase);
  const chinese = speaksChinese() && (CHINESE as Record<string, string>)[phrase.code];
  if (!chinese) return phrase.text;
  return filled(
    chinese,
    Object.fromEntries(Object.entries(phrase.values).map(([name, each]) => [name, said(each)])),
  );
}
