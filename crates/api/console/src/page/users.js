// Users and roles. etcd and Event Store have the same accounts; roles with rights to keys are etcd's alone.

import { etcd, has, json, post, send, session } from "./api.js";
import { escaped, prefixEnd, unescaped } from "./bytes.js";
import { change, confirmed, field } from "./dialog.js";
import { useLoaded } from "./hooks.js";
import { range } from "./spaces.js";
import { badge, card, code, go, heading, html, loaded, note, search, table } from "./views.js";

/** Each is a call of its own. */
const LISTED_MAX = 100;
const RIGHTS = { READ: "read", WRITE: "write", READWRITE: "read and write" };

const ETCD = {
  async load(isWanted) {
    const [{ users = [] }, { roles = [] }] = await Promise.all([etcd("auth/user/list"), etcd("auth/role/list")]);
    const each = (names, get) => Promise.all(names.filter(isWanted).slice(0, LISTED_MAX).map(async (name) => ({ name, ...(await get(name)) })));
    return {
      users: await each(users, (name) => etcd("auth/user/get", { name })),
      roles: await each(roles, (role) => etcd("auth/role/get", { role })),
      isCut: [users, roles].some((names) => names.filter(isWanted).length > LISTED_MAX),
    };
  },
  add: (name, password) => etcd("auth/user/add", { name, password }),
  remove: (name) => etcd("auth/user/delete", { name }),
  setPassword: (name, password) => etcd("auth/user/changepw", { name, password }),
  grant: (user, role) => etcd("auth/user/grant", { user, role }),
  revoke: (name, role) => etcd("auth/user/revoke", { name, role }),
};

const account = (name) => `eventstore/users/${encodeURIComponent(name)}`;

async function regroup(name, role, added) {
  const { fullName, groups } = (await json(account(name))).data;
  await send(account(name), post({ fullName, groups: [...groups.filter((group) => group !== role), ...added] }, { method: "PUT" }));
}

const EVENT_STORE = {
  async load(isWanted) {
    const users = (await json(account(""))).data.map(({ loginName, groups, disabled }) => ({ name: loginName, roles: groups, disabled }));
    return { users: users.filter(({ name }) => isWanted(name)) };
  },
  add: (loginName, password) => send(account(""), post({ loginName, fullName: loginName, password })),
  remove: (name) => send(account(name), { method: "DELETE" }),
  setPassword: (name, newPassword) => send(`${account(name)}/command/reset-password`, post({ newPassword })),
  grant: (name, role) => regroup(name, role, [role]),
  revoke: (name, role) => regroup(name, role, []),
};

const password = () => field("Password", "password", { type: "password", autocomplete: "new-password" });
const revocable = (what, will, run) => html`<div>${what} ${confirmed("Revoke", will, run, "quiet")}</div>`;

function userCard(api, users) {
  const columns = {
    User: ({ name, disabled }) => html`<b>${name}</b> ${disabled && badge("disabled", "warn")}`,
    Roles: ({ name, roles = [] }) => roles.map((role) => revocable(badge(role), `take the role ${role} from ${name}`, () => api.revoke(name, role))),
    Actions: ({ name }) => [
      change("Grant role", {
        fields: field("Role", "role"),
        plan: ({ role }) => ({ will: `give ${name} all rights of the role ${role}`, run: () => api.grant(name, role) }),
      }),
      change("Set password", {
        fields: password(),
        plan: (given) => ({ will: `replace the password of ${name}; clients that have the old one are refused`, run: () => api.setPassword(name, given.password) }),
      }),
      confirmed("Delete", `delete the user ${name}; its clients are refused`, () => api.remove(name), "danger"),
    ],
  };
  const plan = ({ name, password }) => ({ will: `add the user ${name}, with no role`, run: () => api.add(name, password) });
  return card("Users", table(users, columns, "There is none."), change("New user", { fields: [field("Name", "name"), password()], plan }));
}

function right({ permType = "READ", key = "", range_end = "" }) {
  const [first, end] = [atob(key), atob(range_end)];
  const from = code(escaped(first));
  if (!end) return html`${RIGHTS[permType]} the key ${from}`;
  if (end === "\0") return html`${RIGHTS[permType]} all keys${first > "\0" && html` from ${from} on`}`;
  return html`${RIGHTS[permType]} keys ${end === prefixEnd(first) ? html`that begin with ${from}` : html`from ${from} to before ${code(escaped(end))}`}`;
}

function grantRight(name) {
  const fields = [field("Prefix of keys; none for all", "prefix", { required: false }), field("Right", "kind", { options: Object.values(RIGHTS) })];
  function plan({ prefix, kind }) {
    const perm = { permType: Object.keys(RIGHTS).find((type) => RIGHTS[type] === kind), ...range(unescaped(prefix)) };
    return { will: html`let users with the role ${name} ${right(perm)}`, run: () => etcd("auth/role/grant", { name, perm }) };
  }
  return change("Grant right", { fields, plan });
}

function roleCard(roles) {
  const held = (role, perm) =>
    revocable(right(perm), html`take from the role ${role} the right to ${right(perm)}`, () => etcd("auth/role/revoke", { role, ...perm }));
  const columns = {
    Role: ({ name }) => html`<b>${name}</b>`,
    May: ({ name, perm = [] }) => (name === "root" ? "everything" : perm.map((one) => held(name, one))),
    Actions: ({ name }) => [
      grantRight(name),
      confirmed("Delete", `delete the role ${name}, and take it from all its users`, () => etcd("auth/role/delete", { role: name }), "danger"),
    ],
  };
  const plan = ({ name }) => ({ will: `add the role ${name}`, run: () => etcd("auth/role/add", { name }) });
  return card("Roles", table(roles, columns, "There is none."), change("New role", { fields: field("Name", "name"), plan }));
}

export function Users({ page, query: { name = "" } }) {
  const api = has("etcd3") ? ETCD : EVENT_STORE;
  const show = ({ users, roles, isCut }) => [
    isCut && note(`The first ${LISTED_MAX} are shown: find others by their names.`),
    userCard(api, users),
    roles && roleCard(roles),
  ];
  return [
    heading(page.title, session.about.asks ? badge("clients have to sign in", "good") : badge("not enabled: anybody may do anything", "warn")),
    search("User or role", name, "Find", (text) => go("users", { name: text })),
    loaded(useLoaded(() => api.load((one) => one.includes(name)), [], 15_000), show),
  ];
}
