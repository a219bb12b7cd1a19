// A common interface to the three key-value APIs. Keys and values are byte strings.
//
//   list(prefix, from)        { rows: [{ key, isDirectory, revision }], next, count }
//   get(key)                  { value, revision, … }, or null
//   put(key, value, before)   conditional on the key still matching `before`, if the API supports that
//   remove(key, before)       conditional in the same way
//   watch(prefix)             for `useLive`; this and history(key, newest) are absent if the API lacks them

import { ApiError, etcd, ifMissing, json, lines, readJson, post, send, readBody } from "./api.js";
import { urlEncode, fromArray, fromText, prefixEnd } from "./bytes.js";
import { LIVE_MAX } from "./hooks.js";
import { preview } from "./views.js";

const PAGE = 100;
/** The maximum number of requests per page. In the worst case, each request finds only one directory. */
const CALLS_MAX = 30;
const VERSIONS = 10;

const conflictError = () => new ApiError(409, "The key was modified concurrently, so nothing was changed. Reload it and try again.");

/**
 * Lists one page of a flat key space, grouping keys into directories at slashes. `fetchRange(from)` returns {
 * found, more, count }.
 */
async function listGrouped(prefix, from, fetchRange) {
  const rows = [];
  let count;
  let next = from || prefix || "\0";
  for (let calls = 0; next && rows.length < PAGE && calls < CALLS_MAX; calls++) {
    const reply = await fetchRange(next);
    count ??= reply.count;
    for (const row of reply.found) {
      const directory = row.key.slice(0, row.key.indexOf("/", prefix.length) + 1);
      if (!directory) rows.push(row);
      else if (rows.at(-1)?.key !== directory) rows.push({ key: directory, isDirectory: true });
    }
    const last = rows.at(-1);
    next = reply.more && (last.isDirectory ? prefixEnd(last.key) : `${last.key}\0`);
  }
  return { rows, next, count: from ? undefined : count };
}

export const range = (prefix) => ({ key: btoa(prefix || "\0"), range_end: btoa(prefixEnd(prefix)) });

export const entry = ({ key, value = "", mod_revision, create_revision, version, lease }) => ({
  key: atob(key), value: atob(value), revision: mod_revision, created: create_revision, version, lease,
});

async function ifUnchanged(key, before, request) {
  const compare = [{ key: btoa(key), target: "MOD", result: "EQUAL", mod_revision: before?.revision ?? 0 }];
  if (!(await etcd("kv/txn", { compare, success: [request] })).succeeded) throw conflictError();
}

export const ETCD3 = {
  list: (prefix, from) =>
    listGrouped(prefix, from, async (first) => {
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
    async function* (cursor, signal) {
      const create_request = { ...range(prefix), start_revision: cursor.next };
      for await (const { result, error } of lines(await send("etcd3/v3/watch", post({ create_request }, { signal })))) {
        if (error || result.canceled) throw new Error(error?.message ?? result.cancel_reason ?? "The watched revision was compacted. Restart the watch.");
        const events = (result.events ?? []).slice(-LIVE_MAX).reverse();
        cursor.next ??= Number(result.header.revision) + 1;
        if (events.length) cursor.next = Number(events[0].kv.mod_revision) + 1;
        yield events.map(({ type, kv }) => ({ ...entry(kv), action: type ? "delete" : "put", value: preview(atob(kv.value ?? "")) }));
      }
    },
};

const form = (method, body) => ({ method, body, headers: { "content-type": "application/x-www-form-urlencoded" } });
const treePath = (key, query = "") => `etcd2/v2/keys/${urlEncode(key.replace(/^\/+/, ""))}?${query}`;
const node = ({ key = "", value = "", dir, modifiedIndex, createdIndex, ttl }) => ({
  key: fromText(key.slice(1)) + (dir ? "/" : ""), isDirectory: dir, value: fromText(value), revision: modifiedIndex, created: createdIndex, ttl,
});
const directoryOf = (prefix) => prefix.slice(0, prefix.lastIndexOf("/") + 1);
const rethrowConflict = (error) => Promise.reject(error.status === 412 ? conflictError() : error);

export const TREE = {
  isText: true,
  emptyListing: "No visible keys have this prefix. The v2 API does not list names that start with an underscore.",
  async list(prefix) {
    const directory = await json(treePath(directoryOf(prefix), "sorted=true&quorum=true")).catch(ifMissing(null));
    return { rows: (directory?.node.nodes ?? []).map(node).filter(({ key }) => key.startsWith(prefix.replace(/^\/+/, ""))) };
  },
  get: (key) => json(treePath(key, "quorum=true")).then((reply) => node(reply.node), ifMissing(null)),
  put(key, value, before) {
    const condition = before ? `prevIndex=${before.revision}` : "prevExist=false";
    return send(treePath(key, condition), form("PUT", `value=${urlEncode(value)}${before?.ttl ? `&ttl=${before.ttl}` : ""}`)).catch(rethrowConflict);
  },
  remove: (key, before) => send(treePath(key, `prevIndex=${before.revision}`), { method: "DELETE" }).catch(rethrowConflict),

  watch: (prefix) =>
    async function* (cursor, signal) {
      const indexOf = (response) => (response.body.cancel(), Number(response.headers.get("x-etcd-index")));
      cursor.next ??= indexOf(await send(treePath(directoryOf(prefix)))) + 1;
      yield [];
      for (;;) {
        const event = await readJson(await send(treePath(directoryOf(prefix), `wait=true&recursive=true&waitIndex=${cursor.next}`), { signal }));
        const changed = node(event.node);
        cursor.next = changed.revision + 1;
        yield [{ ...changed, action: event.action, value: preview(changed.value) }];
      }
    },
};

export const BALSA = {
  async list(prefix, after) {
    const { keys, more } = await json(`balsa/keys?limit=${PAGE}&prefix=${urlEncode(prefix)}${after && `&after=${urlEncode(after)}`}`);
    return { rows: keys.map((key) => ({ key: fromText(key) })), next: more && fromText(keys.at(-1)) };
  },
  get: (key) => send(`balsa/get?key=${urlEncode(key)}`).then(async (reply) => ({ value: fromArray(await readBody(reply)) }), ifMissing(null)),
  put: (key, value) => send("balsa/set", form("POST", `forward=true&key=${urlEncode(key)}&value=${urlEncode(value)}`)),
  remove: (key) => send("balsa/remove", form("POST", `forward=true&key=${urlEncode(key)}`)),
};
