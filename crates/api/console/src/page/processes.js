// Processes of a colony, and what workflows have in common with them.

import { h } from "./vendor/preact.js";
import { ofText } from "./bytes.js";
import { confirmed } from "./dialog.js";
import { cut, number, time } from "./format.js";
import { useLoaded } from "./hooks.js";
import { call } from "./signing.js";
import { anchor, badge, card, code, facts, go, html, link, loaded, note, search, table, tabs, value } from "./views.js";

/** No call lists more. */
export const LISTED_MAX = 100;
/** By their numbers: name and tone. */
export const STATES = [["waiting", ""], ["running", "busy"], ["successful", "good"], ["failed", "bad"], ["cancelled", "warn"]];

export const isOpen = ({ state }) => state < 2;
export const idLink = (view, id) => id && html`<code>${anchor(id.slice(0, 12), "colonies", { view, id })}</code>`;
export const firstOnes = (all, columns) =>
  card(null, [table(all, columns, "There are none."), all.length === LISTED_MAX && note(`These are the first ${LISTED_MAX}.`)]);

export const COURSE = {
  By: (one) => one.initiatorname,
  Submitted: (one) => time(one.submissiontime),
  Started: (one) => time(one.starttime),
  Ended: (one) => time(one.endtime),
};

export const course = (one) => ({ State: badge(...STATES[one.state]), ...Object.fromEntries(Object.entries(COURSE).map(([name, of]) => [name, of(one)])) });

const LOGS = {
  Time: (log) => time(log.timestamp / 1e6),
  Executor: (log) => log.executorname,
  Process: (log) => idLink("processes", log.processid),
  Message: (log) => html`<samp>${cut(log.message, 4000)}</samp>`,
};
export const logTable = (logs) => table(logs, LOGS, "There are none.");

/** `view` is processes or workflows, `kind` the call that lists them. */
export function ByState({ view, kind, columns, query }) {
  const state = Math.max(0, STATES.findIndex(([name]) => name === query.state));
  const load = () => Promise.all([call("getcolonystatsmsg"), call(kind, { state, count: LISTED_MAX })]);
  return loaded(useLoaded(load), ([counts, all]) => {
    const tab = ([name], place) => [html`<small>${name}</small><b>${number(counts[name + view])}</b>`, link("colonies", { view, state: name }), place === state];
    return [tabs("State", STATES.map(tab), "tiles"), search("A whole id", "", "Open", (id) => go("colonies", { view, id: id.trim() })), firstOnes(all, columns)];
  });
}

export function Processes({ query }) {
  const columns = {
    Process: (one) => idLink("processes", one.processid),
    Function: (one) => cut(one.spec.funcname),
    "Executor type": (one) => one.spec.conditions.executortype,
    ...COURSE,
  };
  return query.id ? h(Process, { processid: query.id }) : h(ByState, { view: "processes", kind: "getprocessesmsg", columns, query });
}

function Process({ processid }) {
  async function load() {
    const [process, logs] = await Promise.all([call("getprocessmsg", { processid }), call("getlogsmsg", { processid, count: 200, latest: true })]);
    const executorid = process.assignedexecutorid;
    const executor = executorid && (await call("getexecutorbyidmsg", { executorid }).then((one) => one.executorname, () => executorid));
    return { process, logs, executor };
  }
  const asJson = (what) => value(ofText(JSON.stringify(what)));
  return loaded(useLoaded(load), ({ process, logs, executor }) => {
    const { spec, processgraphid, attributes } = process;
    const will = `cancel this process of ${spec.funcname}. An executor that runs it is not stopped, but can't close it any more`;
    const cancel = isOpen(process) && !processgraphid && confirmed("Cancel process", will, () => call("cancelprocessmsg", { processid }), "danger");
    const lists = { Errors: process.errors, Input: process.in, Output: process.out };
    const more = { Executor: executor, Retries: process.retries, Workflow: idLink("workflows", processgraphid), Id: code(processid) };
    return [
      card(cut(spec.funcname) || "Process", facts({ ...course(process), ...more }), cancel),
      Object.entries(lists).map(([title, list]) => list?.length > 0 && card(title, asJson(list))),
      card("The newest logs", logTable(logs)),
      attributes?.length > 0 && card("Attributes", table(attributes, { Key: (one) => code(one.key), Value: (one) => code(one.value) })),
      card("Specification", asJson(spec)),
    ];
  });
}
