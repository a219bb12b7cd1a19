// The key browser for all key-value APIs: listing by prefix, a key with its history, and live changes.

import { h } from "./vendor/preact.js";
import { escaped, fromHex, fromText, toHex, toPlainText, unescaped } from "./bytes.js";
import { openDialog, changeButton, field } from "./dialog.js";
import { pluralize, truncate, duration, number, size } from "./format.js";
import { useLive, useLoaded } from "./hooks.js";
import { leaseLink } from "./leases.js";
import { anchor, badge, button, card, code, properties, preview, go, heading, html, loaded, note, search, table, value } from "./views.js";

/** Browsers become slow when a text area holds more than this. */
const EDITED_BYTES_MAX = 256 << 10;

export function Keys({ page, query }) {
  return h(query.key ? Key : Listing, { page, query });
}

/** Returns the page title followed by breadcrumbs for a key or prefix. */
function breadcrumbs(page, name) {
  const parts = truncate(name, 1000).match(/[^/]*\/|[^/]+/g) ?? [];
  const part = (text, index) => (index === parts.length - 1 ? text : anchor(text, page.name, { prefix: parts.slice(0, index + 1).join("") }));
  return name ? html`${anchor(page.title, page.name)} <code>${parts.map(part)}</code>` : page.title;
}

function Listing({ page, query: { prefix = "", from = "", live } }) {
  const { space, name } = page;
  const listed = useLoaded(() => space.list(unescaped(prefix), unescaped(from)), [], 5000);
  const columns = {
    Key: (row) => keyLink(page, row),
    "#Revision": (row) => row.revision && number(row.revision),
    ...(space.history && { "#Version": (row) => row.version, Lease: (row) => row.lease && leaseLink(row.lease) }),
  };
  const list = ({ rows, next, count }) =>
    card(count ? pluralize(count, "key") : "Keys", table(rows, columns, from ? "No further keys." : (space.emptyListing ?? "No keys have this prefix.")),
      next && button("Next page", () => go(name, { prefix, from: escaped(next) })));
  const watch = space.watch && button(live ? "Stop watching" : "Watch", () => go(name, { prefix, live: !live }));
  return [
    heading(breadcrumbs(page, prefix), watch, newKey(page, prefix)),
    search("Prefix", prefix, "Browse", (text) => go(name, { prefix: text, live })),
    live && watch && h(Changes, { page, prefix }),
    loaded(listed, list),
    listed.error?.status === 403 && note("If you may read only some keys, enter their prefix above."),
  ];
}

function keyLink(page, { key, isDirectory }) {
  return html`<code class=${isDirectory && "directory"}>${anchor(escaped(key), page.name, { [isDirectory ? "prefix" : "key"]: escaped(key) })}</code>`;
}

function Changes({ page, prefix }) {
  const columns = {
    "#Revision": (event) => number(event.revision),
    Change: ({ action }) => badge(action, /delete|expire/i.test(action) ? "bad" : "good"),
    Key: (event) => keyLink(page, event),
    Value: (event) => code(event.value),
  };
  return card("Live", loaded(useLive(page.space.watch(unescaped(prefix))), (events) => table(events, columns, "Waiting for changes.")));
}

function valueFields(space, bytes) {
  const text = toPlainText(bytes);
  const options = text === null ? ["hexadecimal", "text"] : space.isText ? ["text"] : ["text", "hexadecimal"];
  return [field("Value", "text", { rows: 9, value: text ?? toHex(bytes), required: false }), field("Encoding", "form", { options })];
}

const entered = ({ text, form }) => (form === "text" ? fromText(text) : fromHex(text));

function planPut(page, name, bytes, before) {
  const expiryNote = before?.lease ? ". The key keeps its lease" : before?.ttl ? `. The key will expire in ${duration(before.ttl)}` : "";
  return {
    effect: html`${before ? "replace the value of" : "create"} ${code(name)}${expiryNote}`,
    details: properties({ Current: before && value(before.value), New: value(bytes) }, "sides"),
    run: () => page.space.put(unescaped(name), bytes, before).then(() => go(page.name, { key: name })),
  };
}

function newKey(page, prefix) {
  const fields = [field("Key", "key", { value: prefix }), valueFields(page.space, "")];
  const plan = async (values) => planPut(page, values.key, entered(values), await page.space.get(unescaped(values.key)));
  return changeButton("New key", { fields, plan }, "primary");
}

function keyActions(page, name, found, isOld) {
  const { space } = page;
  const key = unescaped(name);
  if (isOld) {
    const plan = async () => planPut(page, name, found.value, await space.get(key));
    return [button("Latest", () => go(page.name, { key: name })), changeButton("Restore", { plan }, "primary")];
  }
  const run = () => space.remove(key, found).then(() => go(page.name, { prefix: name.replace(/[^/]*$/, "") }));
  const edit = () => openDialog("Edit", { fields: valueFields(space, found.value), plan: (values) => planPut(page, name, entered(values), found) });
  return [
    changeButton("Delete", { plan: () => ({ effect: html`delete ${code(name)}`, details: value(found.value), run }) }, "danger"),
    found.value.length <= EDITED_BYTES_MAX ? button("Edit", edit, "primary") : html`<small>too large to edit here</small>`,
  ];
}

function Key({ page, query: { key: name, revision } }) {
  const state = useLoaded(() => page.space.get(unescaped(name), revision), [], revision ? 0 : 3000);
  const show = (found) => [
    card(revision ? `Value at revision ${revision}` : "Value", [
      value(found.value),
      properties({
        Revision: found.revision,
        "Created at revision": found.created,
        Version: found.version,
        Lease: found.lease && leaseLink(found.lease),
        "Time left": found.ttl && duration(found.ttl),
      }),
    ]),
    page.space.history && h(History, { page, name, found }),
  ];
  return [
    heading(breadcrumbs(page, name), state.data && keyActions(page, name, state.data, revision)),
    loaded(state, (found) => (found ? show(found) : card(null, note("Key not found.")))),
  ];
}

function History({ page, name, found }) {
  const load = async () => {
    const history = await page.space.history(unescaped(name), found);
    return { ...history, versions: history.versions.map((item) => ({ ...item, bytes: item.value.length, value: preview(item.value) })) };
  };
  const at = (text, revision) => anchor(text, page.name, { key: name, revision });
  const columns = {
    "#Version": (item) => item.version,
    "#Revision": (item) => at(item.revision, item.revision),
    "#Size": (item) => size(item.bytes),
    Value: (item) => code(item.value),
  };
  const show = ({ versions, isCompacted }) => [
    table(versions, columns),
    versions.at(-1).version > 1 && note(isCompacted ? "Older versions were compacted." : at("Older versions", versions.at(-1).revision - 1)),
  ];
  return card("History", loaded(useLoaded(load, [found.revision], 0), show));
}
