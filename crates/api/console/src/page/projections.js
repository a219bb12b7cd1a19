// Projections: which run, how far they are, and why one is faulted.

import { json, send } from "./api.js";
import { confirmed } from "./dialog.js";
import { cut, number } from "./format.js";
import { useLoaded } from "./hooks.js";
import { badge, card, heading, html, loaded, table } from "./views.js";

function stopOrStart({ name, status }) {
  const command = (verb) => () => send(`eventstore/projection/${encodeURIComponent(name)}/command/${verb}`, { method: "POST" });
  if (name.startsWith("$")) return null;
  return status === "Running"
    ? confirmed("Stop", `stop ${name}. It keeps its state and its place`, command("disable"))
    : confirmed("Start", `let ${name} go on where it was`, command("enable"));
}

const COLUMNS = {
  Projection: ({ name }) => html`<b>${cut(name)}</b>`,
  Mode: ({ mode }) => mode,
  Status: ({ status, stateReason }) => [
    badge(status, status.includes("Faulted") ? "bad" : status === "Running" ? "good" : ""),
    stateReason && html`<samp>${cut(stateReason, 1000)}</samp>`,
  ],
  "#Progress": ({ progress }) => `${number(progress)} %`,
  Actions: stopOrStart,
};

export function Projections() {
  const state = useLoaded(() => json("eventstore/projections/any"));
  return [heading("Projections"), loaded(state, ({ projections }) => card(null, table(projections, COLUMNS, "There is none.")))];
}
