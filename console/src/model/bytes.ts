/** Keys and values. They are strings with one character for each byte, so `<` orders them as the store does. */

export type Bytes = string & { readonly isBytes: true };

export const EMPTY = "" as Bytes;

// Without ignoreBOM, a byte order mark would be lost when a value is saved again.
const decoder = new TextDecoder("utf-8", { fatal: true, ignoreBOM: true });
const encoder = new TextEncoder();

export function fromArray(array: Uint8Array): Bytes {
  let found = "";
  for (let start = 0; start < array.length; start += 8192) {
    found += String.fromCharCode(...array.subarray(start, start + 8192));
  }
  return found as Bytes;
}

export function toArray(bytes: Bytes): Uint8Array<ArrayBuffer> {
  const array = new Uint8Array(bytes.length);
  for (let index = 0; index < bytes.length; index++) array[index] = bytes.charCodeAt(index);
  return array;
}

export const fromText = (text: string): Bytes => fromArray(encoder.encode(text));

/** Undefined if the bytes are not UTF-8. */
export function toText(bytes: Bytes): string | undefined {
  try {
    return decoder.decode(toArray(bytes));
  } catch {
    return undefined;
  }
}

export const join = (...parts: Bytes[]) => parts.join("") as Bytes;
export const slice = (bytes: Bytes, start: number, end?: number) => bytes.slice(start, end) as Bytes;
export const hexOf = (byte: string) => byte.charCodeAt(0).toString(16).padStart(2, "0");

const UNUSUAL = /[\xc2-\xdf][\x80-\xbf]|[\xe0-\xef][\x80-\xbf]{2}|[\xf0-\xf4][\x80-\xbf]{3}|[^\x20-\x7e]|\\/g;
const INVISIBLE = /[\p{Cc}\p{Cf}\p{Zl}\p{Zp}]/u;

/**
 * One line that is different for all different bytes. Bytes that are not UTF-8, and invisible characters such
 * as those that reverse the direction of text, are written as \xNN; a backslash is doubled.
 */
export function escaped(bytes: Bytes): string {
  return bytes.replace(UNUSUAL, (sequence) => {
    if (sequence === "\\") return "\\\\";
    const text = toText(sequence as Bytes);
    return text === undefined || INVISIBLE.test(text)
      ? sequence.replace(/./gs, (byte) => `\\x${hexOf(byte)}`)
      : text;
  });
}

/** The inverse of `escaped`. A backslash that begins no escape stands for itself. */
export function unescaped(text: string): Bytes {
  return fromText(text).replace(/\\\\|\\x([0-9a-fA-F]{2})/g, (_, digits?: string) =>
    digits ? String.fromCharCode(parseInt(digits, 16)) : "\\",
  ) as Bytes;
}
