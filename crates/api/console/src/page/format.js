// Formatting of numbers, sizes and times for display.

export const NONE = "–";

export const number = (value) => (value == null ? NONE : Number(value).toLocaleString("en", { maximumFractionDigits: 1 }));
export const pluralize = (count, noun) => `${number(count)} ${noun}${Number(count) === 1 ? "" : "s"}`;
export const truncate = (text, length = 200) => (text.length > length ? `${text.slice(0, length)}…` : text);

export function size(bytes) {
  if (bytes == null) return NONE;
  const power = Math.min(4, Math.floor(Math.log2(Math.max(bytes, 1)) / 10));
  return `${number(bytes / 1024 ** power)} ${["B", "KiB", "MiB", "GiB", "TiB"][power]}`;
}

export function duration(seconds) {
  const [unit, length] = Object.entries({ d: 86400, h: 3600, min: 60 }).find(([, length]) => seconds >= 2 * length) ?? ["s", 1];
  return `${number(Math.round(seconds / length))} ${unit}`;
}

/** Formats a time in the browser's time zone. The Swedish locale gives ISO 8601 order. Year 1 means never. */
export const time = (when) => (new Date(when) > 0 ? new Date(when).toLocaleString("sv") : NONE);

/** Indents JSON text. The text is not parsed and serialized again, because that would round large numbers. */
export function indented(text) {
  try {
    JSON.parse(text);
  } catch {
    return text;
  }
  let depth = 0;
  const line = () => `\n${"  ".repeat(Math.min(depth, 20))}`;
  return text.replace(/"(?:[^"\\]|\\.)*"|\{\}|\[\]|[{}[\],:]|\s+/g, (token) => {
    if (token === "{" || token === "[") return depth++, token + line();
    if (token === "}" || token === "]") return depth--, line() + token;
    return token === "," ? token + line() : token === ":" ? ": " : token.trim();
  });
}
