// The processes of a colony, and the views that are shared with workflows.

import { h } from "./vendor/preact.js";
import { fromText } from "./bytes.js";
import { confirmButton } from "./dialog.js";
import { truncate, number, time } from "./format.js";
import { useLoaded } from "./hooks.js";
import { call } from "./signing.js";
import { anchor, badge, card, code, properties, go, html, link, loaded, note, search, table, tabs, value } from "./views.js";

/** The maximum number of items that a list request returns. */
export const LISTED_MAX = 100;
const PROCESS_LOGS_MAX = 200;
/** The name and badge tone of each state, indexed by state number. */
export const STATES = [["waiting", ""], ["running", "busy"], ["successful", "good"], ["failed", "bad"], ["cancelled", "warn"]];

export const isOpen = ({ state }) => state < 2;
export const idLink = (view, id) => id && html`<code>${anchor(id.slice(0, 12), "colonies", { view, id })}</code>`;
export const limitedTable = (all, columns) =>
  card(null, [table(all, columns, "No entries."), all.length === LISTED_MAX && note(`Only the first ${LISTED_MAX} are shown.`)]);

export const LIFECYCLE_COLUMNS = {
  Initiator: (item) => item.initiatorname,
  Submitted: (item) => time(item.submissiontime),
  Started: (item) => time(item.starttime),
  Ended: (item) => time(item.endtime),
};

export const lifecycleFacts = (item) => ({ State: badge(...STATES[item.state]), ...Object.fromEntries(Object.entries(LIFECYCLE_COLUMNS).map(([name, of]) => [name, of(item)])) });

const LOGS = {
  Time: (log) => time(log.timestamp / 1e6),
  Executor: (log) => log.executorname,
  Process: (log) => idLink("processes", log.processid),
  Message: (log) => html`<samp>${truncate(log.message, 4000)}</samp>`,
};
/** `limit` is the number of entries that were requested. */
export const logTable = (logs, limit, empty = "No logs.") => [table(logs, LOGS, empty), logs.length >= limit && note(`Only ${limit} entries are shown.`)];

/**
 * Lists items by state. `view` is "processes" or "workflows", and `kind` is the message type that lists them.
 */
export function ByState({ view, kind, columns, query }) {
  const state = Math.max(0, STATES.findIndex(([name]) => name === query.state));
  const load = () => Promise.all([call("getcolonystatsmsg"), call(kind, { state, count: LISTED_MAX })]);
  return loaded(useLoaded(load), ([counts, all]) => {
    const tab = ([name], index) => [html`<small>${name}</small><b>${number(counts[name + view])}</b>`, link("colonies", { view, state: name }), index === state];
    return [tabs("State", STATES.map(tab), "tiles"), search("Full ID", "", "Open", (id) => go("colonies", { view, id: id.trim() })), limitedTable(all, columns)];
  });
}

export function Processes({ query }) {
  const columns = {
    Process: (item) => idLink("processes", item.processid),
    Function: (item) => truncate(item.spec.funcname),
    "Executor type": (item) => item.spec.conditions.executortype,
    ...LIFECYCLE_COLUMNS,
  };
  return query.id ? h(Process, { processid: query.id }) : h(ByState, { view: "processes", kind: "getprocessesmsg", columns, query });
}

function Process({ processid }) {
  async function load() {
    const [process, logs] = await Promise.all([call("getprocessmsg", { processid }), call("getlogsmsg", { processid, count: PROCESS_LOGS_MAX, latest: true })]);
    const executorid = process.assignedexecutorid;
    const executor = executorid && (await call("getexecutorbyidmsg", { executorid }).then((item) => item.executorname, () => executorid));
    return { process, logs, executor };
  }
  const asJson = (what) => value(fromText(JSON.stringify(what)));
  return loaded(useLoaded(load), ({ process, logs, executor }) => {
    const { spec, processgraphid, attributes } = process;
    const effect = `cancel this process of ${spec.funcname}. An executor that is running it is not stopped, but can no longer close it`;
    const cancel = isOpen(process) && !processgraphid && confirmButton("Cancel process", effect, () => call("cancelprocessmsg", { processid }), "danger");
    const lists = { Errors: process.errors, Input: process.in, Output: process.out };
    const more = { Executor: executor, Retries: process.retries, Workflow: idLink("workflows", processgraphid), ID: code(processid) };
    return [
      card(truncate(spec.funcname) || "Process", properties({ ...lifecycleFacts(process), ...more }), cancel),
      Object.entries(lists).map(([title, list]) => list?.length > 0 && card(title, asJson(list))),
      card("Latest logs", logTable(logs, PROCESS_LOGS_MAX)),
      attributes?.length > 0 && card("Attributes", table(attributes, { Key: (item) => code(item.key), Value: (item) => code(item.value) })),
      card("Specification", asJson(spec)),
    ];
  });
}
