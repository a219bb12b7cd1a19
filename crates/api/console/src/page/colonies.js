// A colony: opening it, its executors, logs and crons.

import { h } from "./vendor/preact.js";
import { useState } from "./vendor/hooks.js";
import { change, confirmed, field } from "./dialog.js";
import { duration, time } from "./format.js";
import { useLoaded } from "./hooks.js";
import { LISTED_MAX, Processes, firstOnes, idLink, logTable } from "./processes.js";
import { call, colony } from "./signing.js";
import { anchor, badge, button, card, code, go, heading, html, link, loaded, note, search, table, tabs } from "./views.js";
import { Workflows } from "./workflows.js";

const VIEWS = { Processes, Workflows, Executors, Logs, Crons };
const EXECUTOR_STATES = [["pending", "warn"], ["approved", "good"], ["rejected", "bad"], ["unregistered"]];

function opening(open) {
  const key = { type: "password", pattern: "[0-9a-fA-F]{64}", title: "64 hexadecimal digits" };
  const fields = [
    field("Name (COLONIES_COLONY_NAME)", "name"),
    field("Private key of a user or an executor (COLONIES_PRVKEY)", "key", key),
    field("The owner's key, only to approve executors (COLONIES_COLONY_PRVKEY)", "ownerKey", { ...key, required: false }),
  ];
  const take = (given) => call("getcolonymsg", { colonyname: given.name }, given.key).then(() => open(given));
  return [
    heading("Colonies", change("Open a colony", { fields, take }, "primary")),
    card(null, note(html`A colony is open to who has the key of one of its members. Calls are signed in this page: the key is sent nowhere, and
      ${" "}kept nowhere. After ${code("quorate dev")}, name and keys are in ${code("colonies.env")} in its folder.`)),
  ];
}

export function Colonies({ query }) {
  const [name, setName] = useState(colony.name);
  const open = (given) => setName(Object.assign(colony, given).name);
  if (!name) return opening(open);
  const current = Object.keys(VIEWS).find((view) => view.toLowerCase() === query.view) ?? "Processes";
  return [
    heading(html`Colony ${code(name)}`, button("Forget the keys", () => open({ name: "", key: "", ownerKey: "" }))),
    tabs("Colony", Object.keys(VIEWS).map((view) => [view, link("colonies", { view: view.toLowerCase() }), view === current])),
    h(VIEWS[current], { query }),
  ];
}

function Executors() {
  function judge({ executorname, state }) {
    const asOwner = (kind) => () => call(kind, { executorname }, colony.ownerKey);
    if (state === 1) return confirmed("Reject", `shut ${executorname} out: it can neither take nor close processes`, asOwner("rejectexecutormsg"), "danger");
    return state !== 3 && confirmed("Approve", `let ${executorname} see all of the colony, and take and submit processes`, asOwner("approveexecutormsg"));
  }
  const columns = {
    Executor: (one) => html`<b>${one.executorname}</b>`,
    Type: (one) => one.executortype,
    State: (one) => badge(...EXECUTOR_STATES[one.state]),
    Location: (one) => one.locationname,
    "Last heard of": (one) => time(one.lastheardfromtime),
    Actions: (one) => [anchor("Logs", "colonies", { view: "logs", executor: one.executorname }), colony.ownerKey && judge(one)],
  };
  return loaded(useLoaded(() => call("getexecutorsmsg")), (all) => card(null, table(all, columns, "There is no executor.")));
}

function Logs({ query: { text = "", executor } }) {
  const load = async () =>
    executor
      ? (await call("getlogsmsg", { executorname: executor, count: LISTED_MAX, latest: true })).reverse()
      : call("searchlogsmsg", { text, days: 30, count: LISTED_MAX });
  return [
    search("Text in logs", text, "Search", (text) => go("colonies", { view: "logs", text })),
    // A search reads many logs: it is not repeated by itself.
    card(`The newest of ${executor ?? "30 days"}`, loaded(useLoaded(load, [], executor ? 3000 : 0), logTable)),
  ];
}

function Crons() {
  const columns = {
    Cron: (cron) => html`<b>${cron.name}</b>`,
    When: (cron) => (cron.interval > 0 ? `every ${duration(cron.interval)}` : code(cron.cronexpression)),
    "Next run": (cron) => time(cron.nextrun),
    "Last run": (cron) => time(cron.lastrun),
    "Last workflow": (cron) => idLink("workflows", cron.prevprocessgraphid),
    Actions: ({ cronid, name, waitforprevprocessgraph: waits }) => [
      confirmed("Run now", `start the workflow of ${name}${waits ? ", unless its last one is still under way" : ""}`, () => call("runcronmsg", { cronid })),
      confirmed("Remove", `remove the cron ${name}. What it has started goes on`, () => call("removecronmsg", { cronid }), "danger"),
    ],
  };
  return loaded(useLoaded(() => call("getcronsmsg", { count: LISTED_MAX })), (all) => firstOnes(all, columns));
}
