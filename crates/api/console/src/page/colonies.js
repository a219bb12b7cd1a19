// The Colonies page: opening a colony, and its executors, logs and crons.

import { h } from "./vendor/preact.js";
import { useState } from "./vendor/hooks.js";
import { changeButton, confirmButton, field } from "./dialog.js";
import { duration, time } from "./format.js";
import { useLoaded } from "./hooks.js";
import { LISTED_MAX, Processes, limitedTable, idLink, logTable } from "./processes.js";
import { call, colony } from "./signing.js";
import { anchor, badge, button, card, code, go, heading, html, link, loaded, note, search, table, tabs } from "./views.js";
import { Workflows } from "./workflows.js";

const VIEWS = { Processes, Workflows, Executors, Logs, Crons };
const EXECUTOR_STATES = [["pending", "warn"], ["approved", "good"], ["rejected", "bad"], ["unregistered"]];

function openColonyPrompt(open) {
  const key = { type: "password", pattern: "[0-9a-fA-F]{64}", title: "64 hexadecimal digits" };
  const fields = [
    field("Name (COLONIES_COLONY_NAME)", "name"),
    field("Private key of a user or an executor (COLONIES_PRVKEY)", "key", key),
    field("Colony owner's private key, needed only to approve executors (COLONIES_COLONY_PRVKEY)", "ownerKey", { ...key, required: false }),
  ];
  const submit = (values) => call("getcolonymsg", { colonyname: values.name }, values.key).then(() => open(values));
  return [
    heading("Colonies", changeButton("Open a colony", { fields, submit }, "primary")),
    card(null, note(html`To open a colony, enter the private key of one of its members. Requests are signed in the browser, so
      ${" "}the key is never sent or stored. After ${code("quorate dev")}, the name and keys are in ${code("colonies.env")} in the data directory.`)),
  ];
}

export function Colonies({ query }) {
  const [name, setName] = useState(colony.name);
  const open = (values) => setName(Object.assign(colony, values).name);
  if (!name) return openColonyPrompt(open);
  const current = Object.keys(VIEWS).find((view) => view.toLowerCase() === query.view) ?? "Processes";
  return [
    heading(html`Colony ${code(name)}`, button("Forget keys", () => open({ name: "", key: "", ownerKey: "" }))),
    tabs("Colony", Object.keys(VIEWS).map((view) => [view, link("colonies", { view: view.toLowerCase() }), view === current])),
    h(VIEWS[current], { query }),
  ];
}

function Executors() {
  function approvalButton({ executorname, state }) {
    const asOwner = (kind) => () => call(kind, { executorname }, colony.ownerKey);
    if (state === 1) return confirmButton("Reject", `reject ${executorname}. It will be unable to receive or close processes`, asOwner("rejectexecutormsg"), "danger");
    return state !== 3 && confirmButton("Approve", `allow ${executorname} to read the whole colony and to receive and submit processes`, asOwner("approveexecutormsg"));
  }
  const columns = {
    Executor: (item) => html`<b>${item.executorname}</b>`,
    Type: (item) => item.executortype,
    State: (item) => badge(...EXECUTOR_STATES[item.state]),
    Location: (item) => item.locationname,
    "Last seen": (item) => time(item.lastheardfromtime),
    Actions: (item) => [anchor("Logs", "colonies", { view: "logs", executor: item.executorname }), colony.ownerKey && approvalButton(item)],
  };
  return loaded(useLoaded(() => call("getexecutorsmsg")), (all) => card(null, table(all, columns, "No executors.")));
}

function Logs({ query: { text = "", executor } }) {
  const load = async () =>
    executor
      ? (await call("getlogsmsg", { executorname: executor, count: LISTED_MAX, latest: true })).reverse()
      : call("searchlogsmsg", { text, days: 30, count: LISTED_MAX });
  return [
    search("Text in logs", text, "Search", (text) => go("colonies", { view: "logs", text })),
    // A search reads many logs, so it is not refreshed automatically.
    card(executor ? `Latest logs of ${executor}` : "Latest logs of the past 30 days", loaded(useLoaded(load, [], executor ? 3000 : 0),
      (logs) => logTable(logs, LISTED_MAX, executor ? "No logs." : "No logs of the past 30 days match."))),
  ];
}

function Crons() {
  const columns = {
    Cron: (cron) => html`<b>${cron.name}</b>`,
    Schedule: (cron) => (cron.interval > 0 ? `every ${duration(cron.interval)}` : code(cron.cronexpression)),
    "Next run": (cron) => time(cron.nextrun),
    "Last run": (cron) => time(cron.lastrun),
    "Last workflow": (cron) => idLink("workflows", cron.prevprocessgraphid),
    Actions: ({ cronid, name, waitforprevprocessgraph: waits }) => [
      confirmButton("Run now", `start the workflow of ${name}${waits ? ", unless the previous one is still running" : ""}`, () => call("runcronmsg", { cronid })),
      confirmButton("Remove", `remove the cron ${name}. Workflows that it has started continue to run`, () => call("removecronmsg", { cronid }), "danger"),
    ],
  };
  return loaded(useLoaded(() => call("getcronsmsg", { count: LISTED_MAX })), (all) => limitedTable(all, columns));
}
