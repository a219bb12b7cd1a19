// Keys, values and events are bytes. Here bytes are strings of one character a byte, as `atob` gives them.

const DECODER = new TextDecoder("utf-8", { fatal: true, ignoreBOM: true });

export const toArray = (bytes) => Uint8Array.from(bytes, (byte) => byte.charCodeAt(0));
export const ofText = (text) => ofArray(new TextEncoder().encode(text));

export function ofArray(array) {
  let bytes = "";
  for (let at = 0; at < array.length; at += 8192) bytes += String.fromCharCode(...array.subarray(at, at + 8192));
  return bytes;
}

/** The text that bytes are in UTF-8, or null. */
export function toText(bytes) {
  if (!/[\x80-\xff]/.test(bytes)) return bytes;
  try {
    return DECODER.decode(toArray(bytes));
  } catch {
    return null;
  }
}

/** The same, if a field of a form gives it back unchanged. */
export const toPlainText = (bytes) => (/[\0-\x08\x0b-\x1f\x7f]/.test(bytes) ? null : toText(bytes));

const digits = (byte) => byte.charCodeAt(0).toString(16).padStart(2, "0");
export const toHex = (bytes) => Array.from(bytes, digits).join(" ");

export function ofHex(text) {
  const all = text.replace(/\s/g, "");
  if (all.length % 2 || /[^0-9a-f]/i.test(all)) throw new Error("Hexadecimal bytes have two digits each, of 0 to 9 and a to f.");
  return all.replace(/../g, (pair) => String.fromCharCode(parseInt(pair, 16)));
}

/** A name for people, with \xNN for what can't be seen: no two keys have the same. */
export function escaped(bytes) {
  const escape = (some) => Array.from(some, (byte) => `\\x${digits(byte)}`).join("");
  return toText(bytes)?.replace(/[\p{C}\\]/gu, (sign) => escape(ofText(sign))) ?? bytes.replace(/[^ -~]|\\/g, escape);
}

export const unescaped = (name) => ofText(name).replace(/\\x([0-9a-f]{2})/gi, (_, pair) => ofHex(pair));
export const inUrl = (bytes) => bytes.replace(/[^\w/-]/g, (byte) => `%${digits(byte)}`);

/** The end of the range of all keys with a prefix, as etcd wants it. */
export function prefixEnd(prefix) {
  const kept = prefix.replace(/\xff+$/, "");
  return kept ? kept.slice(0, -1) + String.fromCharCode(kept.charCodeAt(kept.length - 1) + 1) : "\0";
}
