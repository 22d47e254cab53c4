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

const BEGIN = /-----BEGIN [A-Z0-9 ]{0,30}PRIVATE KEY[A-Z ]{0,10}-----[ \t-\r]*/g;
const URL_TEXT = /(:\\?\/\\?\/)((?:[^"\n\\:]+|\\[^\n]|:(?!\\?\/\\?\/))*)/g;
const USER = /^[^ \t-\r/:?#[]*:/;
const PORT = /^\d+(?:[ \t-\r/\\?#,;')]|$)/;
const PARAMETER = /[?&](?:ssl)?(?:password|pwd)=([^&]+)|;(?:password|pwd)=([^;]+)/gi;
const OF_GO = /(?<![^ \t-\r"'=])([\w.-]+:)([^ \t-\r"]{1,256}?)@(?:tcp|unix)\(/g;
const PLACEHOLDER = /^\$\{\w+\}$/;

const place = (start: number, end: number): Place => ({ start, end, mask: MASK });

/** Private keys in PEM and the passwords of URLs, as in etcd_client/_tools/certain_secrets.py. */
export const certainPlaces = (value: Bytes): Place[] =>
  [...privateKeys(value), ...passwords(value)].filter(
    ({ start, end }) => start < end && !PLACEHOLDER.test(value.slice(start, end)),
  );

/** The places in ascending order, with those that overlap joined. */
export function merged(places: Place[]): Place[] {
  const joined: Place[] = [];
  for (const each of places.toSorted((one, other) => one.start - other.start || other.end - one.end)) {
    const last = joined.at(-1);
    if (last && each.start < last.end) last.end = Math.max(last.end, each.end);
    else joined.push({ ...each });
  }
  return joined;
}

function* privateKeys(value: Bytes): Generator<Place> {
  let at = 0;
  for (const { 0: begin, index } of value.matchAll(BEGIN)) {
    if (index < at) continue;
    const start = index + begin.length;
    at = value.indexOf("-----END ", start);
    if (at < 0) at = value.length;
    yield place(start, start + withoutTrailingSpace(value.slice(start, at)).length);
  }
}

const endOfWord = (text: string, start: number) => start + `${text.slice(start)} `.search(/[ \t-\r]/);

function* passwords(value: Bytes): Generator<Place> {
  for (const { 1: slashes = "", 2: url = "", index } of value.matchAll(URL_TEXT)) {
    const [offset, start] = [index + slashes.length, USER.exec(url)?.[0].length];
    let wordEnd = endOfWord(url, 0);
    const atSign = start && !PORT.test(url.slice(start)) ? url.indexOf("@", start) : -1;
    if (start && atSign >= 0 && (atSign < wordEnd || /[^ \t-\r]/.test(url.charAt(atSign - 1)))) {
      wordEnd = endOfWord(url, atSign);
      yield place(offset + start, offset + url.lastIndexOf("@", wordEnd));
    }
    for (const found of url.slice(0, wordEnd).matchAll(PARAMETER)) {
      const end = offset + found.index + found[0].length;
      yield place(end - (found[1] ?? found[2] ?? "").length, end);
    }
  }
  if (!/@(tcp|unix)\(/.test(value)) return;
  for (const { 1: user = "", 2: password = "", index } of value.matchAll(OF_GO))
    if (!password.startsWith("//")) yield place(index + user.length, index + user.length + password.length);
}
