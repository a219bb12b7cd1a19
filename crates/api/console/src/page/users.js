// Users and roles. The etcd and Event Store APIs share accounts, but only etcd has roles with key
// permissions.

import { etcd, has, json, post, send, session } from "./api.js";
import { escaped, prefixEnd, unescaped } from "./bytes.js";
import { changeButton, confirmButton, field } from "./dialog.js";
import { useLoaded } from "./hooks.js";
import { range } from "./spaces.js";
import { badge, card, code, go, heading, html, loaded, note, search, table } from "./views.js";

/** Limited because each user and role takes a separate request. */
const LISTED_MAX = 100;
const PERMISSIONS = { READ: "read", WRITE: "write", READWRITE: "read and write" };

const ETCD = {
  async load(matchesFilter) {
    const [{ users = [] }, { roles = [] }] = await Promise.all([etcd("auth/user/list"), etcd("auth/role/list")]);
    const each = (names, get) => Promise.all(names.filter(matchesFilter).slice(0, LISTED_MAX).map(async (name) => ({ name, ...(await get(name)) })));
    return {
      users: await each(users, (name) => etcd("auth/user/get", { name })),
      roles: await each(roles, (role) => etcd("auth/role/get", { role })),
      isTruncated: [users, roles].some((names) => names.filter(matchesFilter).length > LISTED_MAX),
    };
  },
  add: (name, password) => etcd("auth/user/add", { name, password }),
  remove: (name) => etcd("auth/user/delete", { name }),
  setPassword: (name, password) => etcd("auth/user/changepw", { name, password }),
  grant: (user, role) => etcd("auth/user/grant", { user, role }),
  revoke: (name, role) => etcd("auth/user/revoke", { name, role }),
};

const account = (name) => `eventstore/users/${encodeURIComponent(name)}`;

async function updateGroups(name, role, added) {
  const { fullName, groups } = (await json(account(name))).data;
  await send(account(name), post({ fullName, groups: [...groups.filter((group) => group !== role), ...added] }, { method: "PUT" }));
}

const EVENT_STORE = {
  async load(matchesFilter) {
    const users = (await json(account(""))).data.map(({ loginName, groups, disabled }) => ({ name: loginName, roles: groups, disabled }));
    return { users: users.filter(({ name }) => matchesFilter(name)) };
  },
  add: (loginName, password) => send(account(""), post({ loginName, fullName: loginName, password })),
  remove: (name) => send(account(name), { method: "DELETE" }),
  setPassword: (name, newPassword) => send(`${account(name)}/command/reset-password`, post({ newPassword })),
  grant: (name, role) => updateGroups(name, role, [role]),
  revoke: (name, role) => updateGroups(name, role, []),
};

const password = () => field("Password", "password", { type: "password", autocomplete: "new-password" });
const revocable = (what, effect, run) => html`<div>${what} ${confirmButton("Revoke", effect, run, "quiet")}</div>`;

function userCard(api, users, isFiltered) {
  const columns = {
    User: ({ name, disabled }) => html`<b>${name}</b> ${disabled && badge("disabled", "warn")}`,
    Roles: ({ name, roles = [] }) => roles.map((role) => revocable(badge(role), `revoke the role ${role} from ${name}`, () => api.revoke(name, role))),
    Actions: ({ name }) => [
      changeButton("Grant role", {
        fields: field("Role", "role"),
        plan: ({ role }) => ({ effect: `grant the role ${role} to ${name}`, run: () => api.grant(name, role) }),
      }),
      changeButton("Set password", {
        fields: password(),
        plan: (values) => ({ effect: `replace the password of ${name}. Clients that use the old password will be rejected`, run: () => api.setPassword(name, values.password) }),
      }),
      confirmButton("Delete", `delete the user ${name}. Clients that authenticate as this user will be rejected`, () => api.remove(name), "danger"),
    ],
  };
  const plan = ({ name, password }) => ({ effect: `add the user ${name}, with no role`, run: () => api.add(name, password) });
  return card("Users", table(users, columns, isFiltered ? "No user matches." : "No users."), changeButton("New user", { fields: [field("Name", "name"), password()], plan }));
}

function describePermission({ permType = "READ", key = "", range_end = "" }) {
  const [first, end] = [atob(key), atob(range_end)];
  const from = code(escaped(first));
  if (!end) return html`${PERMISSIONS[permType]} the key ${from}`;
  if (end === "\0") return html`${PERMISSIONS[permType]} all keys${first > "\0" && html` from ${from} on`}`;
  return html`${PERMISSIONS[permType]} keys ${end === prefixEnd(first) ? html`with prefix ${from}` : html`from ${from} up to but excluding ${code(escaped(end))}`}`;
}

function grantPermission(name) {
  const fields = [field("Key prefix (empty for all keys)", "prefix", { required: false }), field("Permission", "kind", { options: Object.values(PERMISSIONS) })];
  function plan({ prefix, kind }) {
    const perm = { permType: Object.keys(PERMISSIONS).find((type) => PERMISSIONS[type] === kind), ...range(unescaped(prefix)) };
    return { effect: html`let users with the role ${name} ${describePermission(perm)}`, run: () => etcd("auth/role/grant", { name, perm }) };
  }
  return changeButton("Grant permission", { fields, plan });
}

function roleCard(roles, isFiltered) {
  const held = (role, perm) =>
    revocable(describePermission(perm), html`revoke from the role ${role} the permission to ${describePermission(perm)}`, () => etcd("auth/role/revoke", { role, ...perm }));
  const columns = {
    Role: ({ name }) => html`<b>${name}</b>`,
    Permissions: ({ name, perm = [] }) => (name === "root" ? "everything" : perm.map((item) => held(name, item))),
    Actions: ({ name }) => [
      grantPermission(name),
      confirmButton("Delete", `delete the role ${name} and revoke it from all its users`, () => etcd("auth/role/delete", { role: name }), "danger"),
    ],
  };
  const plan = ({ name }) => ({ effect: `add the role ${name}`, run: () => etcd("auth/role/add", { name }) });
  return card("Roles", table(roles, columns, isFiltered ? "No role matches." : "No roles."), changeButton("New role", { fields: field("Name", "name"), plan }));
}

export function Users({ page, query: { name = "" } }) {
  const api = has("etcd3") ? ETCD : EVENT_STORE;
  const show = ({ users, roles, isTruncated }) => [
    isTruncated && note(`Only the first ${LISTED_MAX} are shown. Search by name to find others.`),
    userCard(api, users, name),
    roles && roleCard(roles, name),
  ];
  return [
    heading(page.title, session.about.hasLeader && (session.about.asks ? badge("authentication enabled", "good") : badge("authentication disabled: all clients have full access", "warn"))),
    search("User or role", name, "Find", (text) => go("users", { name: text })),
    loaded(useLoaded(() => api.load((item) => item.includes(name)), [], 15_000), show),
  ];
}
