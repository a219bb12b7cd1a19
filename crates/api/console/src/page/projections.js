// Projections: their status, progress and fault reason.

import { json, send } from "./api.js";
import { confirmButton } from "./dialog.js";
import { truncate, number } from "./format.js";
import { useLoaded } from "./hooks.js";
import { badge, card, heading, html, loaded, table } from "./views.js";

function stopOrStart({ name, status }) {
  const command = (verb) => () => send(`eventstore/projection/${encodeURIComponent(name)}/command/${verb}`, { method: "POST" });
  if (name.startsWith("$")) return null;
  return status === "Running"
    ? confirmButton("Stop", `stop ${name}. It keeps its state and its position`, command("disable"))
    : confirmButton("Start", `resume ${name} from its last position`, command("enable"));
}

const COLUMNS = {
  Projection: ({ name }) => html`<b>${truncate(name)}</b>`,
  Mode: ({ mode }) => mode,
  Status: ({ status, stateReason }) => [
    badge(status, status.includes("Faulted") ? "bad" : status === "Running" ? "good" : ""),
    stateReason && html`<samp>${truncate(stateReason, 1000)}</samp>`,
  ],
  "#Progress": ({ progress }) => `${number(progress)} %`,
  Actions: stopOrStart,
};

export function Projections() {
  const state = useLoaded(() => json("eventstore/projections/any"));
  return [heading("Projections"), loaded(state, ({ projections }) => card(null, table(projections, COLUMNS, "No projections.")))];
}
