// The three APIs for keys behind one shape. Keys and values are bytes.
//
//   list(prefix, from)        { rows: [{ key, isFolder, revision }], next, count }
//   get(key)                  { value, revision, … }, or null
//   put(key, value, before)   where the API can, only if the key is still as `get` had it; so does remove(key, before)
//   watch(prefix)             for `useLive`; it and history(key, newest) are missing where the API has none

import { Refusal, etcd, ifMissing, json, lines, parsed, post, send, whole } from "./api.js";
import { inUrl, ofArray, ofText, prefixEnd } from "./bytes.js";
import { LIVE_MAX } from "./hooks.js";
import { glimpse } from "./views.js";

const PAGE = 100;
/** Calls for one page: each may find no more than one folder. */
const CALLS_MAX = 30;
const VERSIONS = 10;

const changedMeanwhile = () => new Refusal(409, "The key was changed meanwhile. Nothing was done: look at it again.");

/** A page of a flat space with folders at the slashes. `some(from)` gives { found, more, count }. */
async function folded(prefix, from, some) {
  const rows = [];
  let count;
  let next = from || prefix || "\0";
  for (let calls = 0; next && rows.length < PAGE && calls < CALLS_MAX; calls++) {
    const answer = await some(next);
    count ??= answer.count;
    for (const row of answer.found) {
      const folder = row.key.slice(0, row.key.indexOf("/", prefix.length) + 1);
      if (!folder) rows.push(row);
      else if (rows.at(-1)?.key !== folder) rows.push({ key: folder, isFolder: true });
    }
    const last = rows.at(-1);
    next = answer.more && (last.isFolder ? prefixEnd(last.key) : `${last.key}\0`);
  }
  return { rows, next, count: from ? undefined : count };
}

export const range = (prefix) => ({ key: btoa(prefix || "\0"), range_end: btoa(prefixEnd(prefix)) });

export const entry = ({ key, value = "", mod_revision, create_revision, version, lease }) => ({
  key: atob(key), value: atob(value), revision: mod_revision, created: create_revision, version, lease,
});

async function ifUnchanged(key, before, request) {
  const compare = [{ key: btoa(key), target: "MOD", result: "EQUAL", mod_revision: before?.revision ?? 0 }];
  if (!(await etcd("kv/txn", { compare, success: [request] })).succeeded) throw changedMeanwhile();
}

export const ETCD3 = {
  list: (prefix, from) =>
    folded(prefix, from, async (first) => {
      const { kvs = [], more, count } = await etcd("kv/range", { ...range(prefix), key: btoa(first), keys_only: true, limit: PAGE });
      return { found: kvs.map(entry), more, count };
    }),
  get: async (key, revision) => (await etcd("kv/range", { key: btoa(key), revision })).kvs?.map(entry)[0] ?? null,
  put: (key, value, before) => ifUnchanged(key, before, { request_put: { key: btoa(key), value: btoa(value), lease: before?.lease } }),
  remove: (key, before) => ifUnchanged(key, before, { request_delete_range: { key: btoa(key) } }),

  async history(key, newest) {
    const versions = [newest];
    try {
      while (versions.length < VERSIONS && versions.at(-1).version > 1) versions.push(await ETCD3.get(key, versions.at(-1).revision - 1));
    } catch (error) {
      if (!error.message.includes("compacted")) throw error;
      return { versions, isCompacted: true };
    }
    return { versions };
  },

  watch: (prefix) =>
    async function* (place, signal) {
      const create_request = { ...range(prefix), start_revision: place.next };
      for await (const { result, error } of lines(await send("etcd3/v3/watch", post({ create_request }, { signal })))) {
        if (error || result.canceled) throw new Error(error?.message ?? result.cancel_reason ?? "What came since was compacted: watch anew.");
        const events = (result.events ?? []).slice(-LIVE_MAX).reverse();
        place.next ??= Number(result.header.revision) + 1;
        if (events.length) place.next = Number(events[0].kv.mod_revision) + 1;
        yield events.map(({ type, kv }) => ({ ...entry(kv), action: type ? "delete" : "put", value: glimpse(atob(kv.value ?? "")) }));
      }
    },
};

const form = (method, body) => ({ method, body, headers: { "content-type": "application/x-www-form-urlencoded" } });
const inTree = (key, query = "") => `etcd2/v2/keys/${inUrl(key.replace(/^\/+/, ""))}?${query}`;
const node = ({ key = "", value = "", dir, modifiedIndex, createdIndex, ttl }) => ({
  key: ofText(key.slice(1)) + (dir ? "/" : ""), isFolder: dir, value: ofText(value), revision: modifiedIndex, created: createdIndex, ttl,
});
const folderOf = (prefix) => prefix.slice(0, prefix.lastIndexOf("/") + 1);
const compared = (error) => Promise.reject(error.status === 412 ? changedMeanwhile() : error);

export const TREE = {
  isText: true,
  async list(prefix) {
    const folder = await json(inTree(folderOf(prefix), "sorted=true")).catch(ifMissing(null));
    return { rows: (folder?.node.nodes ?? []).map(node).filter(({ key }) => key.startsWith(prefix.replace(/^\/+/, ""))) };
  },
  get: (key) => json(inTree(key)).then((answer) => node(answer.node), ifMissing(null)),
  put(key, value, before) {
    const condition = before ? `prevIndex=${before.revision}` : "prevExist=false";
    return send(inTree(key, condition), form("PUT", `value=${inUrl(value)}${before?.ttl ? `&ttl=${before.ttl}` : ""}`)).catch(compared);
  },
  remove: (key, before) => send(inTree(key, `prevIndex=${before.revision}`), { method: "DELETE" }).catch(compared),

  watch: (prefix) =>
    async function* (place, signal) {
      const indexOf = (response) => (response.body.cancel(), Number(response.headers.get("x-etcd-index")));
      place.next ??= indexOf(await send(inTree(folderOf(prefix)))) + 1;
      yield [];
      for (;;) {
        const event = await parsed(await send(inTree(folderOf(prefix), `wait=true&recursive=true&waitIndex=${place.next}`), { signal }));
        const changed = node(event.node);
        place.next = changed.revision + 1;
        yield [{ ...changed, action: event.action, value: glimpse(changed.value) }];
      }
    },
};

export const BALSA = {
  async list(prefix, after) {
    const { keys, more } = await json(`balsa/keys?limit=${PAGE}&prefix=${inUrl(prefix)}${after && `&after=${inUrl(after)}`}`);
    return { rows: keys.map((key) => ({ key: ofText(key) })), next: more && ofText(keys.at(-1)) };
  },
  get: (key) => send(`balsa/get?key=${inUrl(key)}`).then(async (answer) => ({ value: ofArray(await whole(answer)) }), ifMissing(null)),
  put: (key, value) => send("balsa/set", form("POST", `forward=true&key=${inUrl(key)}&value=${inUrl(value)}`)),
  remove: (key) => send("balsa/remove", form("POST", `forward=true&key=${inUrl(key)}`)),
};
