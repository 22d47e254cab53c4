/** Values as text for the editor, and back. Nothing changes a byte unless the user formats a draft. */

import { parseAllDocuments } from "yaml";
import { t } from "../strings";
import { type Bytes, fromText, hexOf, toText } from "./bytes";

export const MODES = ["text", "json", "yaml", "hex"] as const;
/** "latin1" is the text of a value that is not UTF-8: one character for each byte. */
export type Mode = (typeof MODES)[number] | "latin1";

/** Longer YAML is neither checked nor formatted, because its parser would stop the page for seconds. */
const LONGEST_YAML = 200_000;
const DEEPEST_INDENT = 40;

export function modeOf(key: Bytes, value: Bytes): Mode {
  const text = toText(value);
  if (/[\0-\x08\x0e-\x1a]/.test(value)) return "hex";
  if (text === undefined) return /[\x7f-\x9f]/.test(value) || !/[a-z]/i.test(value) ? "hex" : "latin1";
  if (/^\s*[[{]/.test(text) && !problemOf(text, "json")) return "json";
  const looksLikeYaml = /\.ya?ml$/.test(key) || /^(---|[\w.-]+:( .*)?|- .*)\n./m.test(text.slice(0, 1000));
  return looksLikeYaml && !problemOf(text, "yaml") ? "yaml" : "text";
}

/** Undefined if the value is not UTF-8 and the mode is neither hex nor latin1. */
export function textOf(value: Bytes, mode: Mode): string | undefined {
  if (mode !== "hex") return mode === "latin1" ? value : toText(value);
  return (value.match(/.{1,16}/gs) ?? []).map((row) => [...row].map(hexOf).join(" ")).join("\n");
}

/** Throws for wrong hexadecimal digits, and for characters that Latin-1 lacks. */
export function valueOf(text: string, mode: Mode): Bytes {
  if (mode !== "hex" && mode !== "latin1") return fromText(text);
  const problem = problemOf(text, mode);
  if (problem) throw new Error(problem);
  if (mode === "latin1") return text as Bytes;
  const digits = text.replace(/\s+/g, "");
  return digits.replace(/../g, (pair) => String.fromCharCode(parseInt(pair, 16))) as Bytes;
}

/** Why the text is not valid in this mode; "" if it is. */
export function problemOf(text: string, mode: Mode): string {
  if (mode === "hex") {
    const digits = text.replace(/\s+/g, "");
    return digits.length % 2 || /[^0-9a-f]/i.test(digits) ? t("Expected pairs of hexadecimal digits.") : "";
  }
  const character = mode === "latin1" && /[^\0-\xff]/u.exec(text)?.[0];
  if (character) return t("Latin-1 lacks the character {character}.", { character });
  try {
    if (mode === "json") JSON.parse(text);
    if (mode === "yaml" && text.length <= LONGEST_YAML) {
      return (
        documentsOf(text)
          .flatMap((each) => each.errors)[0]
          ?.message.split(":\n")[0] ?? ""
      );
    }
    return "";
  } catch (error) {
    return (error as Error).message;
  }
}

/** Indented, with numbers and comments as they were written. Text that is not valid stays as it is. */
export function formatted(text: string, mode: Mode): string {
  if (problemOf(text, mode)) return text;
  if (mode === "json") return indentedJson(text);
  if (mode !== "yaml" || text.length > LONGEST_YAML) return text;
  try {
    return (
      documentsOf(text)
        .map((each) => each.toString({ lineWidth: 0 }))
        .join("") || text
    );
  } catch {
    return text; // The library reads some anchors that it cannot write.
  }
}

/** Values as the texts of a diff. JSON on one line is indented, because a diff compares lines. */
export function comparable(key: Bytes, values: Bytes[]): { mode: Mode; texts: string[] } {
  const modes = values.filter(Boolean).map((value) => modeOf(key, value));
  const mode = modes.includes("hex") ? "hex" : (modes.at(-1) ?? "text");
  const texts = values.map((value) => textOf(value, mode) ?? value);
  if (mode !== "json" || texts.some((text) => text.trim().includes("\n"))) return { mode, texts };
  const indented = texts.map((text) => formatted(text, mode));
  // Values that differ only in their layout must not look equal.
  return { mode, texts: indented[0] === indented[1] ? texts : indented };
}

const documentsOf = (text: string) => parseAllDocuments(text, { schema: "failsafe", uniqueKeys: false });

/** JSON.stringify would round large numbers and drop repeated names. */
function indentedJson(text: string): string {
  let depth = 0;
  const line = () => `\n${"  ".repeat(Math.min(depth, DEEPEST_INDENT))}`;
  return text.replace(/"[^"\\]*(?:\\.[^"\\]*)*"|\{\s*\}|\[\s*\]|[{}[\],:]|\s+/g, (token) => {
    if (token === "{" || token === "[") return (depth++, token + line());
    if (token === "}" || token === "]") return (depth--, line() + token);
    if (token === ",") return token + line();
    if (token === ":") return ": ";
    return token.startsWith('"') ? token : token.replace(/\s+/, "");
  });
}
