// What all pages are made of. Whatever is stored becomes text in them, never markup.

import { h } from "./vendor/preact.js";
import { useMemo, useState } from "./vendor/hooks.js";
import htm from "./vendor/htm.js";
import { toArray, toHex, toText } from "./bytes.js";
import { cut, indented, number, size } from "./format.js";

export const html = htm.bind(h);

const ROWS = 200;
const TEXT_SHOWN_MAX = 64 << 10;
const BINARY_SHOWN_MAX = 1024;

export function link(page, query = {}) {
  const given = String(new URLSearchParams(Object.entries(query).filter(([, value]) => value)));
  return `#/${page}${given && "?"}${given}`;
}

export const go = (page, query) => (location.hash = link(page, query));
export const anchor = (text, page, query) => html`<a href=${link(page, query)}>${cut(text)}</a>`;
export const code = (text) => html`<code>${cut(text, 2000)}</code>`;
/** `tone` is good, bad, warn, busy, or nothing. */
export const badge = (text, tone = "") => html`<span class="badge ${tone}">${text}</span>`;
export const button = (text, onClick, kind) => html`<button type="button" class=${kind} onClick=${onClick}>${text}</button>`;
export const note = (text) => html`<p class="note">${text}</p>`;

export const heading = (title, ...actions) => html`<header><h1>${title}</h1><div class="actions">${actions}</div></header>`;

export const card = (title, content, ...actions) => html`
  <section class="card">${title && html`<header><h2>${title}</h2><div class="actions">${actions}</div></header>`}${content}</section>
`;

export function facts(all, kind = "facts") {
  const given = Object.entries(all).filter(([, value]) => value != null && value !== "");
  return html`<dl class=${kind}>${given.map(([name, value]) => html`<div><dt>${name}</dt><dd>${value}</dd></div>`)}</dl>`;
}

/** Each of `all` is [text, address, whether it is the current one]. */
export const tabs = (label, all, kind = "tabs") => html`
  <nav class=${kind} aria-label=${label}>
    ${all.map(([text, href, is]) => html`<a href=${href} aria-current=${is ? "page" : null}>${text}</a>`)}
  </nav>
`;

/** A handler that gives the fields of a form to `take`. */
export const submitted = (take) => (event) => {
  event.preventDefault();
  take(Object.fromEntries(new FormData(event.target)));
};

export const search = (label, value, verb, take) => html`
  <form role="search" key=${value} onSubmit=${submitted(({ text }) => take(text))}>
    <input name="text" aria-label=${label} placeholder=${label} defaultValue=${value} autocomplete="off" spellcheck=${false} />
    <button>${verb}</button>
  </form>
`;

/** What `useLoaded` or `useLive` has: drawn by `show`, below what went wrong. */
export function loaded({ data, error }, show) {
  const problem = error && html`
    <p class="alert" role="alert">
      <span>${cut(error.message, 1000)} ${data !== undefined && "(Below is what was seen last.)"}</span>
      ${error.wantsUser && button("Sign in", () => dispatchEvent(new Event("sign-in")))}
    </p>`;
  return html`${problem}${data !== undefined ? show(data) : !error && html`<p class="note waiting">Loading…</p>`}`;
}

/** `columns` has for each heading what draws its cell. Headings that begin with # are of numbers; `Actions` is not shown. */
export const table = (rows, columns, empty) => (rows.length ? h(Table, { rows, columns: Object.entries(columns) }) : note(empty));

function Table({ rows, columns }) {
  const [count, setCount] = useState(ROWS);
  const kind = (name) => (name === "Actions" ? "doing" : name.startsWith("#") ? "number" : null);
  return html`
    <div class="scrolls">
      <table>
        <thead><tr>${columns.map(([name]) => html`<th class=${kind(name)}>${name.replace("#", "")}</th>`)}</tr></thead>
        <tbody>
          ${rows.slice(0, count).map((row) => html`<tr>${columns.map(([name, cell]) => html`<td class=${kind(name)}>${cell(row)}</td>`)}</tr>`)}
        </tbody>
      </table>
    </div>
    ${rows.length > count && note(button(`More of ${number(rows.length)}`, () => setCount(count + ROWS)))}
  `;
}

const readable = (bytes) => (/[\0-\x08\x0e-\x1f]/.test(bytes) ? null : toText(bytes));

/** One line of a value. */
export const glimpse = (bytes) => cut(readable(bytes) ?? `binary, ${size(bytes.length)}`, 120);

function download(bytes) {
  const href = URL.createObjectURL(new Blob([toArray(bytes)], { type: "application/octet-stream" }));
  Object.assign(document.createElement("a"), { href, download: "value.bin" }).click();
  setTimeout(() => URL.revokeObjectURL(href), 10_000);
}

export const value = (bytes) => h(Value, { bytes });

function Value({ bytes }) {
  const [shown, kind, isCut] = useMemo(() => {
    const text = readable(bytes);
    if (text === null) return [toHex(bytes.slice(0, BINARY_SHOWN_MAX)), "binary", bytes.length > BINARY_SHOWN_MAX];
    return [indented(text.slice(0, TEXT_SHOWN_MAX)), "text", text.length > TEXT_SHOWN_MAX];
  }, [bytes]);
  return html`
    <figure>
      <pre>${shown}</pre>
      <figcaption>
        ${size(bytes.length)}, ${kind}${isCut && "; only its beginning is shown"} ${button("Download", () => download(bytes), "quiet")}
      </figcaption>
    </figure>
  `;
}
