// Components shared by all pages. Stored data is always rendered as text, never as markup.

import { h } from "./vendor/preact.js";
import { useMemo, useState } from "./vendor/hooks.js";
import htm from "./vendor/htm.js";
import { toArray, toHex, toText } from "./bytes.js";
import { truncate, indented, number, size } from "./format.js";

export const html = htm.bind(h);

const ROWS = 200;
const TEXT_SHOWN_MAX = 64 << 10;
const BINARY_SHOWN_MAX = 1024;

export function link(page, query = {}) {
  const present = String(new URLSearchParams(Object.entries(query).filter(([, value]) => value)));
  return `#/${page}${present && "?"}${present}`;
}

export const go = (page, query) => (location.hash = link(page, query));
export const anchor = (text, page, query) => html`<a href=${link(page, query)}>${truncate(text)}</a>`;
export const code = (text) => html`<code>${truncate(text, 2000)}</code>`;
/** `tone` is "good", "bad", "warn", "busy" or empty. */
export const badge = (text, tone = "") => html`<span class="badge ${tone}">${text}</span>`;
export const button = (text, onClick, kind) => html`<button type="button" class=${kind} onClick=${onClick}>${text}</button>`;
export const note = (text) => html`<p class="note">${text}</p>`;

export const heading = (title, ...actions) => html`<header><h1>${title}</h1><div class="actions">${actions}</div></header>`;

export const card = (title, content, ...actions) => html`
  <section class="card">${title && html`<header><h2>${title}</h2><div class="actions">${actions}</div></header>`}${content}</section>
`;

export function properties(all, kind = "facts") {
  const present = Object.entries(all).filter(([, value]) => value != null && value !== "");
  return html`<dl class=${kind}>${present.map(([name, value]) => html`<div><dt>${name}</dt><dd>${value}</dd></div>`)}</dl>`;
}

/** Each item of `all` is [text, href, isCurrent]. */
export const tabs = (label, all, kind = "tabs") => html`
  <nav class=${kind} aria-label=${label}>
    ${all.map(([text, href, isCurrent]) => html`<a href=${href} aria-current=${isCurrent ? "page" : null}>${text}</a>`)}
  </nav>
`;

/** Returns an event handler that passes the form's values to `submit`. */
export const submitted = (submit) => (event) => {
  event.preventDefault();
  submit(Object.fromEntries(new FormData(event.target)));
};

export const search = (label, value, verb, submit) => html`
  <form role="search" key=${value} onSubmit=${submitted(({ text }) => submit(text))}>
    <input name="text" aria-label=${label} placeholder=${label} defaultValue=${value} autocomplete="off" spellcheck=${false} />
    <button>${verb}</button>
  </form>
`;

/** Renders the state from `useLoaded` or `useLive`: the error, if any, followed by `show(data)`. */
export function loaded({ data, error }, show) {
  const problem = error && html`
    <p class="alert" role="alert">
      <span>${truncate(error.message, 1000)} ${data !== undefined && "(The data below may be stale.)"}</span>
      ${error.needsSignIn && button("Sign in", () => dispatchEvent(new Event("sign-in")))}
    </p>`;
  return html`${problem}${data !== undefined ? show(data) : !error && html`<p class="note waiting">Loading…</p>`}`;
}

/**
 * `columns` maps each heading to the function that renders its cell. A heading that starts with # marks a
 * numeric column. The heading `Actions` is hidden.
 */
export const table = (rows, columns, empty) => (rows.length ? h(Table, { rows, columns: Object.entries(columns) }) : note(empty));

function Table({ rows, columns }) {
  const [count, setCount] = useState(ROWS);
  const kind = (name) => (name === "Actions" ? "row-actions" : name.startsWith("#") ? "number" : null);
  return html`
    <div class="scrolls">
      <table>
        <thead><tr>${columns.map(([name]) => html`<th class=${kind(name)}>${name.replace("#", "")}</th>`)}</tr></thead>
        <tbody>
          ${rows.slice(0, count).map((row) => html`<tr>${columns.map(([name, cell]) => html`<td class=${kind(name)}>${cell(row)}</td>`)}</tr>`)}
        </tbody>
      </table>
    </div>
    ${rows.length > count && note(button(`Show more (${number(rows.length)} in total)`, () => setCount(count + ROWS)))}
  `;
}

const readable = (bytes) => (/[\0-\x08\x0e-\x1f]/.test(bytes) ? null : toText(bytes));

/** Returns a one-line preview of a value. */
export const preview = (bytes) => truncate(readable(bytes) ?? `binary, ${size(bytes.length)}`, 120);

function download(bytes) {
  const href = URL.createObjectURL(new Blob([toArray(bytes)], { type: "application/octet-stream" }));
  Object.assign(document.createElement("a"), { href, download: "value.bin" }).click();
  setTimeout(() => URL.revokeObjectURL(href), 10_000);
}

export const value = (bytes) => h(Value, { bytes });

function Value({ bytes }) {
  const [shown, kind, isTruncated] = useMemo(() => {
    const text = readable(bytes);
    if (text === null) return [toHex(bytes.slice(0, BINARY_SHOWN_MAX)), "binary", bytes.length > BINARY_SHOWN_MAX];
    return [indented(text.slice(0, TEXT_SHOWN_MAX)), "text", text.length > TEXT_SHOWN_MAX];
  }, [bytes]);
  return html`
    <figure>
      <pre>${shown}</pre>
      <figcaption>
        ${size(bytes.length)}, ${kind}${isTruncated && "; truncated"} ${button("Download", () => download(bytes), "quiet")}
      </figcaption>
    </figure>
  `;
}
