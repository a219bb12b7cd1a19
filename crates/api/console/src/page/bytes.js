// Keys, values and events are byte strings: one character per byte, as returned by `atob`.

const DECODER = new TextDecoder("utf-8", { fatal: true, ignoreBOM: true });

export const toArray = (bytes) => Uint8Array.from(bytes, (byte) => byte.charCodeAt(0));
export const fromText = (text) => fromArray(new TextEncoder().encode(text));

export function fromArray(array) {
  let bytes = "";
  for (let offset = 0; offset < array.length; offset += 8192) bytes += String.fromCharCode(...array.subarray(offset, offset + 8192));
  return bytes;
}

/** Decodes `bytes` as UTF-8. Returns null if they are not valid UTF-8. */
export function toText(bytes) {
  if (!/[\x80-\xff]/.test(bytes)) return bytes;
  try {
    return DECODER.decode(toArray(bytes));
  } catch {
    return null;
  }
}

/** Like `toText`, but also returns null if a form field would not preserve the text. */
export const toPlainText = (bytes) => (/[\0-\x08\x0b-\x1f\x7f]/.test(bytes) ? null : toText(bytes));

const digits = (byte) => byte.charCodeAt(0).toString(16).padStart(2, "0");
export const toHex = (bytes) => Array.from(bytes, digits).join(" ");

export function fromHex(text) {
  const all = text.replace(/\s/g, "");
  if (all.length % 2 || /[^0-9a-f]/i.test(all)) throw new Error("Each byte must be two hexadecimal digits (0-9, a-f).");
  return all.replace(/../g, (pair) => String.fromCharCode(parseInt(pair, 16)));
}

/** Returns a display name, with \xNN for unprintable bytes. Different keys have different names. */
export function escaped(bytes) {
  const escape = (unprintable) => Array.from(unprintable, (byte) => `\\x${digits(byte)}`).join("");
  return toText(bytes)?.replace(/[\p{C}\\]/gu, (character) => escape(fromText(character))) ?? bytes.replace(/[^ -~]|\\/g, escape);
}

export const unescaped = (name) => fromText(name).replace(/\\x([0-9a-f]{2})/gi, (_, pair) => fromHex(pair));
export const urlEncode = (bytes) => bytes.replace(/[^\w/-]/g, (byte) => `%${digits(byte)}`);

/** Returns the etcd `range_end` that selects all keys with `prefix`. */
export function prefixEnd(prefix) {
  const trimmed = prefix.replace(/\xff+$/, "");
  return trimmed ? trimmed.slice(0, -1) + String.fromCharCode(trimmed.charCodeAt(trimmed.length - 1) + 1) : "\0";
}
