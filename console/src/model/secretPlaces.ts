/** Where the secrets are within a value, as in etcd_client/_tools/secret_places.py. Both run tests/data/secrets.json. */

import { type Bytes, fromText, toArray, toText } from "./bytes";

/** `mask` is shown instead of the bytes from `start` up to `end`. */
export interface Place {
  start: number;
  end: number;
  mask: string;
}

/** Whether a text contains the name of a secret field. */
export type Fields = (text: Bytes) => boolean;

const MASK = "***";
const QUOTED_MASK = '"***"';
// \s would also match the byte A0, which is a part of other characters.
const JSON_TOKEN = /("[^"\\]*(?:\\.[^"\\]*)*")([ \t\r\n]*:[ \t\r\n]*)?|[{}[\]]|[^ \t\r\n{}[\],"]+/gs;
const WORD = /[^ \t-\r]+|\n/g;
/** With these, a login without a colon is a password or a token, not a user. */
const TOKEN_SCHEME = /(https?|rediss?|nats)$/;
const SETTING = /^([ \t]*)((?:- |export )?["']?[^ \t-\r=:"'#;]+["']?)[ \t]*[=:][ \t]*(.*)$/s;
const OTHER_LINE = /^[ \t]*(?:[#;[].*|- .*|---)?$/s;
const COMPLETE = /^(?:"[^"\\]*"|'[^']*'|[^"'`|>[{(<&!*#$][^"'`]*)(?<![\\,])$/;

const lenient = new TextDecoder();
const folded = (text: string) => text.toLowerCase().replace(/[_.-]/g, "");

export function fieldsOf(names: string[]): Fields {
  const wanted = names.map(folded);
  return (text) => {
    const found = folded(/[\x80-\xff]/.test(text) ? lenient.decode(toArray(text)) : text);
    return wanted.some((name) => found.includes(name));
  };
}

export function parsed(value: Bytes): unknown {
  try {
    return JSON.parse(toText(value) ?? "");
  } catch {
    return undefined;
  }
}

export const whole = (value: Bytes): Place[] => [{ start: 0, end: value.length, mask: MASK }];

/** The values of the fields and the passwords of URLs, in ascending order. */
export function placesIn(value: Bytes, areIn: Fields): Place[] {
  return (parsed(value) instanceof Object ? inJson : inLines)(value, areIn) ?? whole(value);
}

/** Undefined if a text names a field, and another one may be its value: ["--password", "x"]. */
function inJson(document: Bytes, areIn: Fields): Place[] | undefined {
  const found: Place[] = [];
  let depth = 0;
  let open: Place | undefined;
  for (const { 0: token, 1: raw, 2: colon, index } of document.matchAll(JSON_TOKEN)) {
    if (open) {
      depth += Number(token === "{" || token === "[") - Number(token === "}" || token === "]");
      open.end = index + token.length;
      if (!depth) open = undefined;
      continue;
    }
    if (!raw) continue;
    const isEscaped = raw.includes("\\");
    const content = isEscaped ? fromText(parsed(raw as Bytes) as string) : (raw.slice(1, -1) as Bytes);
    const isNamed = areIn(content);
    const string = { start: index, end: index + raw.length, mask: QUOTED_MASK };
    if (colon && isNamed) found.push((open = { ...string, start: index + token.length }));
    else if (isNamed && /[=:>][^\n]/.test(content)) found.push(string);
    else if (isNamed) return undefined;
    else if (!isEscaped) for (const place of inUrls(raw, index)) found.push(place);
    else if (inUrls(content, 0).length) found.push(string);
  }
  return found;
}

function withoutTrailingSpace(line: string): Bytes {
  let end = line.length;
  while (/[ \t-\r]/.test(line[end - 1] ?? "")) end--;
  return line.slice(0, end) as Bytes;
}

/** Env, INI, properties, TOML and YAML. Undefined unless each secret is a setting that ends with its line. */
function inLines(value: Bytes, areIn: Fields): Place[] | undefined {
  if (!areIn(value)) return inUrls(value, 0);
  const found: Place[] = [];
  const lines = value.split("\n");
  if (lines.length === 1) return undefined;
  let [start, secretIndent] = [0, Infinity];
  for (const wholeLine of lines) {
    const line = withoutTrailingSpace(wholeLine);
    const [isSetting, indent = "", name = "", rest = ""] = SETTING.exec(line) ?? [];
    const isContinuation = line.search(/[^ \t-\r]/) > secretIndent;
    if (isContinuation || !(isSetting || OTHER_LINE.test(line))) return undefined;
    if (!areIn(line)) {
      for (const place of inUrls(line, start)) found.push(place);
      if (line) secretIndent = Infinity;
    } else if (isSetting && areIn(name as Bytes) && COMPLETE.test(rest)) {
      found.push({ start: start + line.length - rest.length, end: start + line.length, mask: MASK });
      secretIndent = indent.length;
    } else return undefined;
    start += wholeLine.length + 1;
  }
  return found;
}

/** The password of user:password@host. People do not escape its @ and /, nor its spaces after a scheme. */
function inUrls(text: string, offset: number): Place[] {
  const found: Place[] = [];
  let begun = 0;
  for (const { 0: word, index } of text.includes("@") ? text.matchAll(WORD) : []) {
    const hasAtSign = word.includes("@");
    const login = hasAtSign ? word.slice(0, word.lastIndexOf("@")) : word;
    const scheme = login.indexOf("://");
    let start = login.indexOf(":", scheme < 0 ? 0 : scheme + 3) + 1;
    if (scheme >= 0 || word === "\n") begun = start && !/^\d+\//.test(login.slice(start)) ? index + start : 0;
    if (!hasAtSign) continue;
    if (scheme >= 0 && !start && TOKEN_SCHEME.test(login.slice(0, scheme))) start = scheme + 3;
    const [first, end] = [begun || (start && index + start), index + login.length];
    if (first && first < end) found.push({ start: offset + first, end: offset + end, mask: MASK });
    begun = 0;
  }
  return found;
}
