// The lineage graph as data: its nodes and edges, the part of it to draw, and the position of each node.

import { Graph, layout } from "../vendor/dagre.js";

/** The limits of one drawing, above which it is slow to lay out and too dense to read. */
const MAX_NODES = 100;
const MAX_EDGES = 250;
export const NODE = { width: 208, height: 78 };
const GAP = 32;

const nodeKey = (kind, name) => `${kind}:${name}`;

/**
 * Returns a map from keys such as `topic:orders` to nodes `{key, kind, name, label, item, lag, inputs, outputs}`.
 * `item` is the object from the API, and `inputs` and `outputs` are sets of nodes. The consumer group of a query or
 * connector has no node of its own; it supplies that node's lag.
 */
export function buildGraph({ topics, groups, queries, connectors }, includesInternal) {
  const nodes = new Map();
  const add = (kind, name, item, lag) => {
    const node = { key: nodeKey(kind, name), kind, name, label: name, item, lag, inputs: new Set(), outputs: new Set() };
    nodes.set(node.key, node);
    return node;
  };
  const isShown = (item) => includesInternal || !item.is_internal;
  const topic = (name) => nodes.get(nodeKey("topic", name));
  // An edge to a hidden, deleted or unauthorized topic is omitted.
  const link = (from, to) => {
    if (!from || !to) return;
    from.outputs.add(to);
    to.inputs.add(from);
  };
  const unclaimed = new Map(groups.map((group) => [group.id, group]));
  const claimLag = (id) => {
    const lag = unclaimed.get(id)?.lag;
    unclaimed.delete(id);
    return lag;
  };
  for (const item of topics.filter(isShown)) add("topic", item.name, item);
  const internalTopics = topics.filter((item) => includesInternal && item.is_internal);
  for (const query of queries) {
    const node = add("query", query.id, query, claimLag(query.group));
    // A query keeps its ID, and its result keeps its topic, when that result is renamed.
    const result = query.sink?.name;
    if (result && !query.id.includes(`_${result}_`)) node.label = `${query.id} (${result})`;
    for (const source of query.sources ?? []) link(topic(source.topic), node);
    const ownTopics = internalTopics.map(({ name }) => name).filter((name) => name.startsWith(`${query.group}-`));
    for (const name of [query.sink?.topic, query.dead_letter_topic, ...ownTopics]) link(node, topic(name));
  }
  for (const connector of connectors) {
    const node = add("connector", connector.name, connector, claimLag(connector.group));
    for (const name of connector.topics ?? []) {
      if (connector.type === "source") link(node, topic(name));
      else link(topic(name), node);
    }
  }
  for (const group of [...unclaimed.values()].filter(isShown)) {
    const node = add("group", group.id, group, group.lag);
    for (const consumed of group.lag?.topics ?? []) link(topic(consumed.topic), node);
  }
  return nodes;
}

/** Returns `seeds` with everything upstream and downstream of them, nearest first. */
function reachable(seeds) {
  const directions = [["inputs", new Set(seeds)], ["outputs", new Set(seeds)]];
  const found = new Set(seeds);
  for (let frontiers = [seeds, seeds]; frontiers.some((frontier) => frontier.length);) {
    frontiers = directions.map(([side, seen], index) => frontiers[index]
      .flatMap((node) => [...node[side]])
      .filter((node) => !seen.has(node) && seen.add(node) && found.add(node)));
  }
  return found;
}

/** Returns `{nodes, total}`: the nodes connected to `seeds` that fit in one drawing, and the number of all of them. */
export function selectNodes(seeds) {
  const total = reachable(seeds).size;
  const nodes = new Set();
  let edges = 0;
  for (const seed of seeds) {
    for (const node of reachable([seed])) {
      if (nodes.has(node)) continue;
      edges += [...node.inputs, ...node.outputs].filter((other) => nodes.has(other)).length;
      if (nodes.size === MAX_NODES || edges > MAX_EDGES) return { nodes, total };
      nodes.add(node);
    }
  }
  return { nodes, total };
}

/** Splits nodes into connected components, largest first. */
function components(nodes) {
  const remaining = new Set([...nodes].sort((a, b) => (a.key < b.key ? -1 : 1)));
  const found = [];
  for (const first of remaining) {
    const members = new Set([first]);
    for (const node of members) {
      remaining.delete(node);
      for (const other of [...node.inputs, ...node.outputs]) if (remaining.has(other)) members.add(other);
    }
    found.push([...members].sort((a, b) => (a.key < b.key ? -1 : 1)));
  }
  return found.sort((a, b) => b.length - a.length);
}

function layOutComponent(members) {
  const graph = new Graph().setGraph({ rankdir: "LR", nodesep: 16, ranksep: 52, edgesep: 12 });
  for (const node of members) graph.setNode(node.key, { ...NODE });
  for (const node of members) for (const to of node.outputs) if (graph.hasNode(to.key)) graph.setEdge(node.key, to.key, {});
  layout(graph);
  return graph;
}

/**
 * Lays out each component from left to right, and arranges the components in rows of at most `availableWidth` pixels.
 * Returns `{width, height, boxes: [{key, x, y}], edges: [{from, to, points}]}`, with the boxes in reading order.
 */
export function layOut(nodes, availableWidth) {
  const drawing = { width: 0, height: 0, boxes: [], edges: [] };
  let [left, top] = [0, 0];
  for (const graph of components(nodes).map(layOutComponent)) {
    const { width, height } = graph.graph();
    if (left > 0 && left + width > availableWidth) [left, top] = [0, drawing.height + GAP];
    const move = ({ x, y }, dx = 0, dy = 0) => ({ x: left + x + dx, y: top + y + dy });
    const boxes = graph.nodes().map((key) => ({ key, ...move(graph.node(key), -NODE.width / 2, -NODE.height / 2) }));
    drawing.boxes.push(...boxes.sort((a, b) => a.x - b.x || a.y - b.y));
    for (const edge of graph.edges()) {
      const [from, to] = [graph.node(edge.v), graph.node(edge.w)];
      // An edge that closes a cycle runs from right to left.
      const side = (to.x > from.x ? NODE.width : -NODE.width) / 2;
      // Every second inner point is in a column of nodes, where the edge must pass through the space reserved for it.
      const passes = graph.edge(edge).points.slice(1, -1).filter((_, index) => index % 2).flatMap((at) => [move(at, -side), move(at, side)]);
      drawing.edges.push({ from: edge.v, to: edge.w, points: [move(from, side), ...passes, move(to, -side)] });
    }
    drawing.width = Math.max(drawing.width, left + width);
    drawing.height = Math.max(drawing.height, top + height);
    left += width + 2 * GAP;
  }
  return drawing;
}
