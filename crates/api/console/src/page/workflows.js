// The workflows of a colony, drawn as graphs.

import { h } from "./vendor/preact.js";
import { useMemo } from "./vendor/hooks.js";
import dagre from "./vendor/dagre.js";
import { confirmButton } from "./dialog.js";
import { truncate, number } from "./format.js";
import { useLoaded } from "./hooks.js";
import { ByState, LIFECYCLE_COLUMNS, STATES, lifecycleFacts, idLink, isOpen } from "./processes.js";
import { call } from "./signing.js";
import { badge, card, properties, html, link, loaded, note, table } from "./views.js";

/** The limit on processes plus dependencies. Larger graphs take seconds to lay out and are unreadable. */
const DRAWN_MAX = 500;
const BOX = { width: 150, height: 52 };
/** The API encodes the state of a node as its colour. */
const COLOURS = ["#eee8d8", "#4689cd", "#92d050", "#cb4239", "#f5a623"];
const stateOf = (node) => STATES[COLOURS.indexOf(node.style.background)];

export function Workflows({ query }) {
  const columns = {
    Workflow: (item) => idLink("workflows", item.processgraphid),
    "First process": (item) => truncate(item.nodes[0]?.data.label ?? ""),
    "#Processes": (item) => number(item.processids.length),
    ...LIFECYCLE_COLUMNS,
  };
  return query.id ? h(Workflow, { processgraphid: query.id }) : h(ByState, { view: "workflows", kind: "getprocessgraphsmsg", columns, query });
}

function Workflow({ processgraphid }) {
  const columns = { Process: (node) => idLink("processes", node.id), Name: (node) => truncate(node.data.label), State: (node) => badge(...stateOf(node)) };
  const effect = "cancel all processes of this workflow that are waiting or running";
  const cancel = confirmButton("Cancel workflow", effect, () => call("cancelprocessgraphmsg", { processgraphid }), "danger");
  return loaded(useLoaded(() => call("getprocessgraphmsg", { processgraphid })), (workflow) => {
    const { nodes, edges } = workflow;
    const shown = nodes.length + edges.length > DRAWN_MAX ? [note("This workflow is too large to draw."), table(nodes, columns)] : h(Graph, { nodes, edges });
    return card(html`Workflow ${idLink("workflows", processgraphid)}`, [properties(lifecycleFacts(workflow)), shown], isOpen(workflow) && cancel);
  });
}

function layOutGraph(nodes, edges) {
  const graph = new dagre.graphlib.Graph().setGraph({ rankdir: "LR", nodesep: 20, ranksep: 48, marginx: 16, marginy: 20 });
  nodes.forEach(({ id }) => graph.setNode(id, { ...BOX }));
  edges.forEach(({ source, target }) => graph.setEdge(source, target, {}));
  dagre.layout(graph);
  return graph;
}

function Graph({ nodes, edges }) {
  const graph = useMemo(() => layOutGraph(nodes, edges), [[...nodes, ...edges].map(({ id }) => id).join()]);
  function arrow({ source, target }) {
    const side = (id, sign) => ({ x: graph.node(id).x + (sign * BOX.width) / 2, y: graph.node(id).y });
    // Follow the route that the layout computed around the other boxes.
    const between = graph.edge(source, target).points.slice(1, -1);
    const points = [side(source, 1), ...(between.length > 1 ? between : []), side(target, -1)];
    const curve = ({ x, y }, index) => {
      const from = points[index - 1];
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
        <text x=${x} y=${y - 3}>${truncate(node.data.label, 16)}</text>
        <text x=${x} y=${y + 15} class="state">${state}</text>
      </a>`;
  }
  const { width, height } = graph.graph();
  return html`<div class="scrolls"><svg class="graph" width=${width} height=${height}>${edges.map(arrow)}${nodes.map(box)}</svg></div>`;
}
