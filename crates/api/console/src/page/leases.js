// Leases, and the locks and elections built on them. Every holder or waiter has a key NAME/LEASE, and the
// oldest key holds the lock.

import { etcd } from "./api.js";
import { escaped } from "./bytes.js";
import { changeButton } from "./dialog.js";
import { NONE, pluralize, duration, number } from "./format.js";
import { useLoaded } from "./hooks.js";
import { entry, range } from "./spaces.js";
import { anchor, button, card, code, go, heading, html, loaded, note, search, table } from "./views.js";

const PAGE = 50;
/** The limits on the leases that are searched for locks, and on the locks that are listed. Each takes a request. */
const SEARCHED_MAX = 1000;
const LOCKS_MAX = 200;
const IN_FLIGHT_MAX = 200;

const hex = (id) => BigInt(id).toString(16);
export const leaseLink = (id) => html`<code>${anchor(hex(id), "leases", { id: hex(id) })}</code>`;
const keyLink = (key) => html`<div><code>${anchor(escaped(key), "keys", { key: escaped(key) })}</code></div>`;
const ifDenied = (fallback) => (error) => (error.status === 403 ? fallback : Promise.reject(error));

async function lease(id) {
  const { TTL = 0, grantedTTL, keys = [] } = await etcd("lease/timetolive", { ID: id, keys: true });
  return { id, left: Number(TTL), granted: grantedTTL, keys: keys.map(atob) };
}

async function lock(prefix) {
  const { kvs = [], count } = await etcd("kv/range", { ...range(prefix), sort_target: "CREATE", sort_order: "ASCEND", limit: 1, keys_only: true });
  return kvs.map((holder) => ({ ...entry(holder), prefix, waiting: count - 1 }));
}

/** Like `Promise.all(items.map(get))`, with a limit on the requests in flight. */
async function inBatches(items, get) {
  const results = [];
  for (let start = 0; start < items.length; start += IN_FLIGHT_MAX) results.push(...(await Promise.all(items.slice(start, start + IN_FLIGHT_MAX).map(get))));
  return results;
}

async function load(idFilter, from) {
  const all = ((await etcd("lease/leases")).leases ?? []).map(({ ID }) => ID).sort();
  const matching = all.filter((id) => hex(id).includes(idFilter));
  const shown = matching.slice(from, from + PAGE);
  // Any lease can hold a lock, so the search covers more than the leases on this page.
  const searched = await inBatches([...new Set([...shown, ...all])].slice(0, SEARCHED_MAX), (id) => lease(id).catch(ifDenied({ id })));
  const queues = ({ id, keys = [] }) => keys.filter((key) => key.endsWith(`/${hex(id)}`)).map((key) => key.slice(0, -hex(id).length));
  const prefixes = [...new Set(searched.flatMap(queues))].sort();
  const locks = await inBatches(prefixes.slice(0, LOCKS_MAX), (prefix) => lock(prefix).catch(ifDenied(null)));
  const gap =
    (all.length > SEARCHED_MAX && `only ${number(SEARCHED_MAX)} of ${number(all.length)} leases were searched`) ||
    (prefixes.length > LOCKS_MAX && `only ${LOCKS_MAX} of ${number(prefixes.length)} locks are shown`) ||
    ((searched.some(({ keys }) => !keys) || locks.includes(null)) && "you may not read the keys of some leases");
  const leases = searched.slice(0, shown.length).filter(({ left }) => left !== -1);
  return { count: matching.length, leases, locks: locks.filter(Boolean).flat(), gap };
}

function revoke(title, id) {
  async function plan() {
    const { keys } = await lease(id);
    return {
      effect: `revoke the lease ${hex(id)} and delete its ${pluralize(keys.length, "key")}. A client that holds a lock with this lease loses the lock and may not notice immediately`,
      details: table(keys, { Key: (key) => code(escaped(key)) }),
      run: () => etcd("lease/revoke", { ID: id }),
    };
  }
  return changeButton(title, { plan }, "danger");
}

const LOCKS = {
  Name: ({ prefix }) => html`<code>${anchor(escaped(prefix.slice(0, -1)), "keys", { prefix: escaped(prefix) })}</code>`,
  "Held by lease": ({ lease }) => (lease ? leaseLink(lease) : NONE),
  "#Since revision": ({ created }) => number(created),
  "#Waiting": ({ waiting }) => number(waiting),
  Actions: ({ lease }) => lease && revoke("Release", lease),
};

const LEASES = {
  Lease: ({ id }) => leaseLink(id),
  "#Time left": ({ left, granted }) => (granted ? `${duration(left)} of ${duration(granted)}` : NONE),
  Keys: ({ keys }) => (keys ? [keys.slice(0, 3).map(keyLink), keys.length > 3 && `and ${number(keys.length - 3)} more`] : "permission denied"),
  Actions: ({ id, keys }) => keys && revoke("Revoke", id),
};

export function Leases({ page, query: { id = "", from = 0 } }) {
  const next = Number(from) + PAGE;
  const incomplete = (gap) => note(`This list may be incomplete: ${gap}. "quorate ctl lock ls PREFIX" lists all locks under a prefix.`);
  const show = ({ count, leases, locks, gap }) => [
    card("Locks and elections", [(locks.length > 0 || !gap) && table(locks, LOCKS, "No locks are held."), gap && incomplete(gap)]),
    card(pluralize(count, id ? "matching lease" : "lease"), table(leases, LEASES, count ? "No leases on this page." : id ? "No lease ID matches." : "No leases."),
      count > next && button("Next page", () => go("leases", { id, from: next }))),
  ];
  return [
    heading(page.title),
    search("Lease ID (hexadecimal)", id, "Find", (text) => go("leases", { id: text.trim().toLowerCase().replace(/^0+/, "") })),
    loaded(useLoaded(() => load(id, Number(from)), [], 5000), show),
  ];
}
