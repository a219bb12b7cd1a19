// The cluster page: members, alarms, and charts of the last hour.

import { h } from "./vendor/preact.js";
import { useEffect, useRef } from "./vendor/hooks.js";
import { etcd, has, json, session } from "./api.js";
import { confirmButton } from "./dialog.js";
import { NONE, number, size, time } from "./format.js";
import { useLoaded } from "./hooks.js";
import { badge, card, code, properties, heading, html, loaded, table } from "./views.js";

const HOUR_MS = 3_600_000;
/** These colours are distinguishable in both the light and the dark theme. */
const COLOURS = ["#2a9d8f", "#d98e2b", "#6f7fe0", "#d1679b", "#7fa33a", "#3fa7d6", "#9c7b62"];
const ALARMS = { NOSPACE: "The quota or the disk is full, so puts are rejected.", CORRUPT: "This member's data differs from that of the others, so writes are rejected." };

/** Returns the increase of a counter between two samples, or NaN if the member restarted between them. */
const increase = (now, before, name) => (now.syncs >= before?.syncs ? now[name] - before[name] : NaN);
const CHARTS = [
  ["Entries applied per second", number, (now, before, seconds) => increase(now, before, "applied") / seconds],
  ["Lag (entries)", number, (now) => now.lag],
  ["Mean WAL sync latency", (ms) => `${number(ms)} ms`, (now, before) => increase(now, before, "syncMicros") / increase(now, before, "syncs") / 1000],
  ["Data size", size, (now) => now.data],
  ["Free disk space", size, (now) => now.free],
  ["Memory", size, (now) => now.memory],
];

async function load(before) {
  const known = before?.samples ?? [];
  const { cluster, samples } = await json(`cluster?after=${known.at(-1)?.at ?? 0}`, { api: session.about.apis[0].replace("colonies", "admin") });
  cluster.members.sort((a, b) => a.name.localeCompare(b.name));
  const all = [...known, ...samples];
  return { cluster, samples: all.filter((sample) => all.at(-1).at - sample.at < HOUR_MS) };
}

export function Cluster() {
  return [heading("Cluster"), loaded(useLoaded(load, [], 2000), overview)];
}

function overview({ cluster, samples }) {
  const nameOf = (id) => cluster.members.find((member) => member.id === id)?.name || id;
  const members = cluster.members.map((member) => ({ ...member, name: nameOf(member.id), ...(member.isConnected && samples.at(-1)?.members[member.id]) }));
  const voters = members.filter((member) => !member.isLearner);
  const reachable = voters.filter((member) => member.version).length;
  const isHealthy = !cluster.alarms.length && members.every((member) => member.version && !member.trouble);
  // A follower keeps naming a leader for a moment after it has lost its connections.
  const lacksMajority = 2 * voters.filter((member) => (cluster.leader ? member.isConnected : member.version)).length <= voters.length;
  const outage = lacksMajority ? "No quorum" : !cluster.leader && "No leader";
  const [state, tone] = outage ? [outage, "bad"] : isHealthy ? ["Healthy", "good"] : ["Degraded", "warn"];
  const tiles = {
    State: html`<span class=${tone}>${state}</span>`,
    Leader: nameOf(cluster.leader) ?? NONE,
    "Reachable voters": `${reachable} of ${voters.length}`,
    Term: number(cluster.term),
    "Commit index": number(cluster.committed),
    // Without a quorum, this member may not have received the latest alarms.
    Alarms: cluster.alarms.length || (outage ? "Unknown" : "None"),
  };
  return html`
    ${properties(tiles, "tiles")}
    ${cluster.alarms.map((item) => alarm(item, nameOf(item.member)))}
    ${members.map(({ name, trouble }) => trouble && html`<p class="alert">${name}: ${trouble}</p>`)}
    ${card("Members", memberTable(members, cluster), html`<small>as seen by ${nameOf(cluster.own)}</small>`)}
    <header><h2>Last hour</h2><small>since ${time(samples[0]?.at)}</small></header>
    <div class="curves">${CHARTS.map(([title, format, of]) => card(title, h(Chart, { members, samples, format, of })))}</div>
  `;
}

function alarm({ member, kind }, name) {
  const run = () => etcd("maintenance/alarm", { action: "DEACTIVATE", memberID: String(BigInt(`0x${member}`)), alarm: kind });
  const will = `clear the ${kind} alarm on ${name}. The alarm is raised again if its cause persists`;
  return html`<p class="alert"><span>${kind} alarm on ${name}. ${ALARMS[kind]}</span>${has("etcd3") && confirmButton("Disarm", will, run)}</p>`;
}

function memberTable(members, cluster) {
  const role = ({ id, isConnected, isLearner }) =>
    !isConnected ? badge("unreachable", "bad") : id === cluster.leader ? badge("leader", "good") : badge(isLearner ? "learner" : "follower");
  return table(members, {
    Name: (member) => html`<b title=${member.id}>${member.name}</b>`,
    // A connected member that reports no status is hung, silently partitioned, or runs a version that does
    // not report one.
    Role: (member) => html`${role(member)} ${member.isConnected && !member.version && badge("unresponsive", "warn")}`,
    "#Lag": (member) => number(member.lag),
    "#Data": (member) => size(member.data),
    "#Free disk": (member) => size(member.free),
    "#Memory": (member) => size(member.memory),
    Version: (member) => member.version ?? NONE,
    "Peer address": (member) => code(member.peerUrls.join(" ")),
  });
}

function options(members, format) {
  const axis = { stroke: "#7d878c", grid: { stroke: "#7d878c26", width: 1 }, ticks: { show: false }, font: "11px system-ui" };
  const clock = (seconds) => time(seconds * 1000).slice(11);
  // When the cursor is not over the chart, the legend shows the latest value.
  const legend = (show) => (plot, value, series, index) => {
    const shown = index == null ? plot.data[series]?.at(-1) : value;
    return shown == null ? NONE : show(shown);
  };
  const line = ({ name }, index) => ({ label: name, stroke: COLOURS[index % COLOURS.length], width: 1.5, points: { size: 3 }, value: legend(format) });
  const steps = format === size && { incrs: Array.from({ length: 50 }, (_, power) => 2 ** power) };
  return {
    width: 200,
    height: 140,
    cursor: { y: false, drag: { x: false } },
    scales: { y: { range: (_plot, _least, most) => [0, Math.max(most * 1.15, 1)] } },
    axes: [
      { ...axis, size: 26, space: 80, grid: { show: false }, values: (_, all) => all.map(clock) },
      { ...axis, ...steps, size: 66, values: (_, all) => all.map(format) },
    ],
    series: [{ label: "Time", value: legend(clock) }, ...members.map(line)],
  };
}

function Chart({ members, samples, format, of }) {
  const [container, plot] = [useRef(), useRef()];
  useEffect(() => {
    const own = (plot.current = new uPlot(options(members, format), [[], ...members.map(() => [])], container.current));
    const resizing = new ResizeObserver(([{ contentRect }]) => own.setSize({ width: contentRect.width, height: own.height }));
    resizing.observe(container.current);
    return () => (resizing.disconnect(), own.destroy());
  }, [members.map((member) => member.name).join()]);
  useEffect(() => {
    const points = ({ id }) =>
      samples.map(({ at, members }, index) => {
        const before = samples[index - 1];
        const point = members[id] && of(members[id], before?.members[id], (at - before?.at) / 1000);
        return Number.isFinite(point) ? point : null;
      });
    plot.current.setData([samples.map(({ at }) => at / 1000), ...members.map(points)]);
  });
  return html`<div class="curve" ref=${container} />`;
}
