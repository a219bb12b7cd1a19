// Workflows of a colony, each as a graph.

import { h } from "./vendor/preact.js";
import { useMemo } from "./vendor/hooks.js";
import dagre from "./vendor/dagre.js";
import { confirmed } from "./dialog.js";
import { cut, number } from "./format.js";
import { useLoaded } from "./hooks.js";
import { ByState, COURSE, STATES, course, idLink, isOpen } from "./processes.js";
import { call } from "./signing.js";
import { badge, card, facts, html, link, loaded, note, table } from "./views.js";

/** Processes and dependencies together; more take seconds to lay out, and nobody could read them. */
const DRAWN_MAX = 500;
const BOX = { width: 150, height: 52 };
/** The API tells the state of a node by its colour. */
const COLOURS = ["#eee8d8", "#4689cd", "#92d050", "#cb4239", "#f5a623"];
const stateOf = (node) => STATES[COLOURS.indexOf(node.style.background)];

export function Workflows({ query }) {
  const columns = {
    Workflow: (one) => idLink("workflows", one.processgraphid),
    "Begins with": (one) => cut(one.nodes[0]?.data.label ?? ""),
    "#Processes": (one) => number(one.processids.length),
    ...COURSE,
  };
  return query.id ? h(Workflow, { processgraphid: query.id }) : h(ByState, { view: "workflows", kind: "getprocessgraphsmsg", columns, query });
}

function Workflow({ processgraphid }) {
  const columns = { Process: (node) => idLink("processes", node.id), Name: (node) => cut(node.data.label), State: (node) => badge(...stateOf(node)) };
  const will = "cancel all processes of this workflow that wait or run";
  const cancel = confirmed("Cancel workflow", will, () => call("cancelprocessgraphmsg", { processgraphid }), "danger");
  return loaded(useLoaded(() => call("getprocessgraphmsg", { processgraphid })), (workflow) => {
    const { nodes, edges } = workflow;
    const shown = nodes.length + edges.length > DRAWN_MAX ? [note("It is too large to be drawn."), table(nodes, columns)] : h(Graph, { nodes, edges });
    return card(html`Workflow ${idLink("workflows", processgraphid)}`, [facts(course(workflow)), shown], isOpen(workflow) && cancel);
  });
}

function laidOut(nodes, edges) {
  const graph = new dagre.graphlib.Graph().setGraph({ rankdir: "LR", nodesep: 20, ranksep: 48, marginx: 16, marginy: 20 });
  nodes.forEach(({ id }) => graph.setNode(id, { ...BOX }));
  edges.forEach(({ source, target }) => graph.setEdge(source, target, {}));
  dagre.layout(graph);
  return graph;
}

function Graph({ nodes, edges }) {
  const graph = useMemo(() => laidOut(nodes, edges), [[...nodes, ...edges].map(({ id }) => id).join()]);
  function arrow({ source, target }) {
    const side = (id, sign) => ({ x: graph.node(id).x + (sign * BOX.width) / 2, y: graph.node(id).y });
    // Between the two it keeps to the way that is free of other boxes.
    const between = graph.edge(source, target).points.slice(1, -1);
    const points = [side(source, 1), ...(between.length > 1 ? between : []), side(target, -1)];
    const curve = ({ x, y }, place) => {
      const from = points[place - 1];
      return from ? `C${(from.x + x) / 2},${from.y} ${(from.x + x) / 2},${y} ${x},${y}` : `M${x},${y}`;
    };
    return html`<path d="${points.map(curve).join(" ")} m-6,-4 l6,4 l-6,4" />`;
  }
  function box(node) {
    const [{ x, y }, [state, tone]] = [graph.node(node.id), stateOf(node)];
    return html`
      <a href=${link("colonies", { view: "processes", id: node.id })} class=${tone}>
        <title>${node.data.label}</title>
        <rect x=${x - BOX.width / 2} y=${y - BOX.height / 2} rx="8" ...${BOX} />
        <text x=${x} y=${y - 3}>${cut(node.data.label, 16)}</text>
        <text x=${x} y=${y + 15} class="state">${state}</text>
      </a>`;
  }
  const { width, height } = graph.graph();
  return html`<div class="scrolls"><svg class="graph" width=${width} height=${height}>${edges.map(arrow)}${nodes.map(box)}</svg></div>`;
}
