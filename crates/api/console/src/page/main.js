// The application shell: navigation, sign-in, theme and keyboard shortcuts.

import { h, render } from "./vendor/preact.js";
import { useErrorBoundary, useState } from "./vendor/hooks.js";
import { has, json, session, signIn } from "./api.js";
import { Cluster } from "./cluster.js";
import { Colonies } from "./colonies.js";
import { openDialog, field } from "./dialog.js";
import { Groups } from "./groups.js";
import { refresh, useLoaded, useAbortableEffect } from "./hooks.js";
import { Keys } from "./keys.js";
import { Leases } from "./leases.js";
import { Projections } from "./projections.js";
import { BALSA, ETCD3, TREE } from "./spaces.js";
import { Streams } from "./streams.js";
import { Users } from "./users.js";
import { button, go, html, link, loaded, note, tabs } from "./views.js";

const pages = () =>
  [
    { name: "cluster", title: "Cluster", view: Cluster },
    (has("etcd3") || has("balsa")) && { name: "keys", title: "Keys", view: Keys, space: has("etcd3") ? ETCD3 : BALSA },
    has("etcd2") && { name: "tree", title: "Tree", view: Keys, space: TREE },
    has("etcd3") && { name: "leases", title: "Leases and locks", view: Leases },
    (has("etcd3") || has("eventstore")) && { name: "users", title: "Users and roles", view: Users },
    has("colonies") && { name: "colonies", title: "Colonies", view: Colonies },
    has("eventstore") && { name: "streams", title: "Streams", view: Streams },
    has("eventstore") && { name: "groups", title: "Subscriptions", view: Groups },
    has("eventstore") && { name: "projections", title: "Projections", view: Projections },
  ].filter(Boolean);

function openSignIn() {
  const secret = (label) => field(label, "password", { type: "password", autocomplete: "current-password" });
  const fields = session.about.apis[0] === "balsa" ? secret("Token") : [field("Name", "name", { autocomplete: "username" }), secret("Password")];
  openDialog("Sign in", { fields, submit: signIn });
}

const THEMES = ["auto", "light", "dark"];
const root = document.documentElement;
root.dataset.theme = localStorage.theme ?? THEMES[0];

function nextTheme() {
  localStorage.theme = root.dataset.theme = THEMES[(THEMES.indexOf(root.dataset.theme) + 1) % THEMES.length];
  refresh();
}

function onKey(event) {
  if (!session.about || event.ctrlKey || event.metaKey || event.altKey) return;
  if (event.target.matches("input") || document.querySelector("dialog")) return;
  const page = pages()[event.key - 1];
  if (page) go(page.name);
  if (event.key === "/") {
    event.preventDefault();
    document.querySelector("[role=search] input")?.select();
  }
}

async function about() {
  const status = await json("about");
  return (session.about = { ...status, clockOffsetMs: status.now - Date.now() });
}

function Page({ page, query }) {
  const [error] = useErrorBoundary((error) => console.error(error));
  return error ? loaded({ error }) : h(page.view, { page, query: Object.fromEntries(new URLSearchParams(query)) });
}

function Console() {
  const [hash, setHash] = useState(location.hash);
  const { data, error } = useLoaded(about);
  useAbortableEffect((signal) => {
    const follow = () => {
      setHash(location.hash);
      document.querySelector("main")?.focus();
      scrollTo(0, 0);
    };
    addEventListener("hashchange", follow, { signal });
    setHash(location.hash);
  }, []);
  if (!data) return html`<main>${loaded({ error })}</main>`;

  const [name, query] = hash.slice(2).split("?");
  const page = pages().find((page) => page.name === (name || "cluster"));
  document.title = `${page?.title ?? "Not found"} · Quorate`;
  const { user } = session;
  const trouble = error
    ? "This member is not responding. Try the console of another member."
    : !data.hasLeader && "No quorum: this member has no leader. Nothing can be changed, and any data that is shown may be out of date.";
  return html`
    <aside>
      <a class="brand" href="#/cluster"><img src="icon.svg" alt="" />Quorate</a>
      ${tabs("Pages", pages().map((item) => [item.title, link(item.name), item.name === page?.name]), "pages")}
      <footer>
        ${user ? button(`Sign out ${user.name ?? ""}`, () => location.reload(), "quiet") : data.asks && button("Sign in", openSignIn, "quiet")}
        ${button(`Theme: ${root.dataset.theme}`, nextTheme, "quiet")}
      </footer>
    </aside>
    <main tabindex="-1">
      ${trouble && html`<p class="alert" role="alert">${trouble}</p>`}
      ${page ? h(Page, { key: `${hash} ${user?.name}`, page, query }) : note("This page is not available on this member.")}
    </main>
  `;
}

addEventListener("keydown", onKey);
addEventListener("sign-in", openSignIn);
render(h(Console), document.getElementById("console"));
