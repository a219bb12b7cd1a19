// Keys of any of the spaces: by prefix, one with its history, and as they change.

import { h } from "./vendor/preact.js";
import { escaped, ofHex, ofText, toHex, toPlainText, unescaped } from "./bytes.js";
import { ask, change, field } from "./dialog.js";
import { counted, cut, duration, number, size } from "./format.js";
import { useLive, useLoaded } from "./hooks.js";
import { leaseLink } from "./leases.js";
import { anchor, badge, button, card, code, facts, glimpse, go, heading, html, loaded, note, search, table, value } from "./views.js";

/** Browsers are slow with more in a field. */
const EDITED_BYTES_MAX = 256 << 10;

export function Keys({ page, query }) {
  return h(query.key ? Key : Listing, { page, query });
}

/** The page's title, and the way to a key or a prefix. */
function crumbs(page, name) {
  const parts = cut(name, 1000).match(/[^/]*\/|[^/]+/g) ?? [];
  const part = (text, place) => (place === parts.length - 1 ? text : anchor(text, page.name, { prefix: parts.slice(0, place + 1).join("") }));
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
    card(count ? counted(count, "key") : "Keys", table(rows, columns, "No key begins with this."),
      next && button("Next page", () => go(name, { prefix, from: escaped(next) })));
  const watch = space.watch && button(live ? "Stop watching" : "Watch", () => go(name, { prefix, live: !live }));
  return [
    heading(crumbs(page, prefix), watch, newKey(page, prefix)),
    search("Prefix", prefix, "Browse", (text) => go(name, { prefix: text, live })),
    live && watch && h(Changes, { page, prefix }),
    loaded(listed, list),
    listed.error?.status === 403 && note("Who may read only some keys types their prefix above."),
  ];
}

function keyLink(page, { key, isFolder }) {
  return html`<code class=${isFolder && "folder"}>${anchor(escaped(key), page.name, { [isFolder ? "prefix" : "key"]: escaped(key) })}</code>`;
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
  return [field("Value", "text", { rows: 9, value: text ?? toHex(bytes), required: false }), field("Written as", "form", { options })];
}

const entered = ({ text, form }) => (form === "text" ? ofText(text) : ofHex(text));

function putting(page, name, bytes, before) {
  const kept = before?.lease ? ". It keeps its lease" : before?.ttl ? `. It then lives for ${duration(before.ttl)}` : "";
  return {
    will: html`${before ? "replace the value of" : "create"} ${code(name)}${kept}`,
    details: facts({ Now: before && value(before.value), Then: value(bytes) }, "sides"),
    run: () => page.space.put(unescaped(name), bytes, before).then(() => go(page.name, { key: name })),
  };
}

function newKey(page, prefix) {
  const fields = [field("Key", "key", { value: prefix }), valueFields(page.space, "")];
  const plan = async (given) => putting(page, given.key, entered(given), await page.space.get(unescaped(given.key)));
  return change("New key", { fields, plan }, "primary");
}

function changes(page, name, found, isOld) {
  const { space } = page;
  const key = unescaped(name);
  if (isOld) {
    const plan = async () => putting(page, name, found.value, await space.get(key));
    return [button("Newest", () => go(page.name, { key: name })), change("Restore", { plan }, "primary")];
  }
  const run = () => space.remove(key, found).then(() => go(page.name, { prefix: name.replace(/[^/]*$/, "") }));
  const edit = () => ask("Edit", { fields: valueFields(space, found.value), plan: (given) => putting(page, name, entered(given), found) });
  return [
    change("Delete", { plan: () => ({ will: html`delete ${code(name)}`, details: value(found.value), run }) }, "danger"),
    found.value.length <= EDITED_BYTES_MAX ? button("Edit", edit, "primary") : html`<small>too large to edit here</small>`,
  ];
}

function Key({ page, query: { key: name, revision } }) {
  const state = useLoaded(() => page.space.get(unescaped(name), revision), [], revision ? 0 : 3000);
  const show = (found) => [
    card(revision ? `Value at revision ${revision}` : "Value", [
      value(found.value),
      facts({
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
    heading(crumbs(page, name), state.data && changes(page, name, state.data, revision)),
    loaded(state, (found) => (found ? show(found) : card(null, note("There is no such key.")))),
  ];
}

function History({ page, name, found }) {
  const load = async () => {
    const history = await page.space.history(unescaped(name), found);
    return { ...history, versions: history.versions.map((one) => ({ ...one, bytes: one.value.length, value: glimpse(one.value) })) };
  };
  const at = (text, revision) => anchor(text, page.name, { key: name, revision });
  const columns = {
    "#Version": (one) => one.version,
    "#Revision": (one) => at(one.revision, one.revision),
    "#Size": (one) => size(one.bytes),
    Value: (one) => code(one.value),
  };
  const show = ({ versions, isCompacted }) => [
    table(versions, columns),
    versions.at(-1).version > 1 && note(isCompacted ? "Older versions were compacted." : at("Older versions", versions.at(-1).revision - 1)),
  ];
  return card("History", loaded(useLoaded(load, [found.revision], 0), show));
}
