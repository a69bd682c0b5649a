// Lineage page: a graph of how records flow between topics, SQL queries, connectors and consumer groups.

import { buildUrl, get, path } from "../lib/api.js";
import { h, svg } from "../lib/dom.js";
import { count, duration, formatLag, plural } from "../lib/format.js";
import { lagAge, lagBadge, stateBadge } from "../lib/lag.js";
import { clippedName } from "../lib/names.js";
import { badge, button, callout, checkbox, emptyState, icon, loading, pageHeader, searchBox, segmented } from "../lib/ui.js";
import { NODE, buildGraph, layOut, selectNodes } from "./lineage-graph.js";
import { withCurrentLag } from "./sql-queries.js";
import { healthBadge } from "./topics.js";

const POLL_MS = 10_000;
/** The graph shrinks to fit the page by default, unless its text would become smaller than this fraction. */
const MIN_READABLE_SCALE = 0.65;
/** The width in pixels that the padding and border of the graph's panel take. */
const PANEL_MARGINS = 44;

const KINDS = {
  topic: { label: "Topic", icon: "Layers", href: (name) => path("topics", name), status: topicStatus },
  query: { label: "SQL query", icon: "SquareTerminal", href: (query) => buildUrl("/sql/queries", { query }), status: runStatus },
  connector: { label: "Connector", icon: "Cable", href: (name) => path("connect", name), status: runStatus },
  group: { label: "Consumer group", icon: "Users", href: (name) => path("groups", name), status: groupStatus },
};

export function lineage(page) {
  const { query } = page;
  const options = { find: query.get("find") ?? "", focus: query.get("focus"), internal: query.has("internal"), all: query.has("all") };
  const state = { data: null, graph: null, selection: null, drawing: null, zoom: null };
  const select = () => {
    state.graph = buildGraph(state.data, options.internal);
    state.selection = selectNodes(seeds(state.graph, options));
  };
  const change = (changes) => {
    Object.assign(options, changes);
    page.setQuery(options, { replace: !("focus" in changes) || "find" in changes });
    if (state.data) select();
    page.update();
  };
  page.every(POLL_MS, async () => {
    state.data = await loadData(page);
    select();
  });
  addEventListener("resize", () => page.update(), { signal: page.signal });
  const setZoom = (zoom) => {
    state.zoom = zoom;
    page.update();
  };
  const content = () => {
    const { nodes, total } = state.selection;
    if (!nodes.size) return h("div.card", null, nothingToDraw(options, change));
    const width = availableWidth();
    state.drawing = cachedLayout(state.drawing, nodes, width);
    const fit = Math.min(1, width / state.drawing.width);
    const zoom = state.zoom ?? (fit >= MIN_READABLE_SCALE ? "fit" : "full");
    return [
      total > nodes.size && callout("info", `Showing ${count(nodes.size)} of ${count(total)} nodes, starting with the most lag. `,
        "Filter by name or focus on a node to see others."),
      h("section.card.lineage", { "data-key": "graph" },
        h("div.card-header", null, legend(nodes), fit < 1 && segmented("Zoom", [["fit", "Fit"], ["full", "100%"]], zoom, setZoom)),
        canvas(state, zoom === "fit" ? fit : 1, options.focus, (focus) => change({ focus }))),
    ];
  };
  const view = () => [
    pageHeader({ title: "Lineage", subtitle: "How records flow between topics and the queries, connectors and consumer groups that use them." }),
    tools(options, change),
    state.data?.warnings.map((warning) => callout("warn", warning)),
    state.data ? content() : loading(page),
  ];
  return { title: "Lineage", view };
}

/** Loads everything that the graph shows. If SQL or Kafka Connect is unavailable, returns the rest with a warning. */
async function loadData(page) {
  const warnings = [];
  const load = (url) => get(url, {}, page.signal);
  const optional = async (isConfigured, url, name, label) => {
    if (!isConfigured) return [];
    try {
      return (await load(url))[name];
    } catch (error) {
      if (error.name === "AbortError") throw error;
      warnings.push(`${label} are not shown: ${error.message}`);
      return [];
    }
  };
  // The layout may still be loading the session.
  const session = page.session.user ? page.session : await load("/api/session");
  const [{ columns, topics }, { groups }, queries, connectors] = await Promise.all([
    load("/api/topics"),
    load("/api/groups"),
    optional(session.has_sql, "/api/sql/queries", "queries", "SQL queries"),
    optional(session.has_connect, "/api/connectors", "connectors", "Connectors"),
  ]);
  const asTopic = (row) => Object.fromEntries(columns.map((column, index) => [column, row[index]]));
  const currentGroups = await withCurrentLag(page, groups, queries);
  return { topics: topics.map(asTopic), groups: currentGroups, queries, connectors, warnings };
}

/** Returns the nodes from which the drawing starts, in the order in which they are kept if not all of them fit. */
function seeds(graph, { find, focus, all }) {
  if (focus) return graph.has(focus) ? [graph.get(focus)] : [];
  const text = find.trim().toLowerCase();
  const isConnected = (node) => node.inputs.size + node.outputs.size > 0;
  const isSeed = (node) => (text ? node.label.toLowerCase().includes(text) : all || isConnected(node));
  const priority = (node) => node.lag?.records ?? (isConnected(node) ? -1 : -2);
  return [...graph.values()].filter(isSeed).sort((a, b) => priority(b) - priority(a));
}

function availableWidth() {
  const main = document.getElementById("main");
  return Math.max(NODE.width, main.clientWidth - 2 * Number.parseFloat(getComputedStyle(main).paddingLeft) - PANEL_MARGINS);
}

/** Returns the previous layout unless the nodes, edges or width have changed. */
function cachedLayout(previous, nodes, width) {
  const shape = (node) => JSON.stringify([node.key, [...node.outputs].filter((to) => nodes.has(to)).map((to) => to.key)]);
  const signature = `${width} ${[...nodes].map(shape).sort()}`;
  return previous?.signature === signature ? previous : { signature, ...layOut(nodes, width) };
}

const focusedName = (focus) => focus.slice(focus.indexOf(":") + 1);

function tools(options, change) {
  const toggle = (label, name) => checkbox(label, { checked: options[name], onchange: (event) => change({ [name]: event.target.checked }) });
  return h("div.tools", null,
    searchBox("Filter by name", { value: options.find, oninput: (event) => change({ find: event.target.value, focus: null }) }),
    toggle("Show internal topics", "internal"),
    toggle("Show unconnected nodes", "all"),
    options.focus && h("span.tools.end.focused", null, h("span.muted", null, `Focused on ${focusedName(options.focus)}`),
      button("Clear focus", { icon: "X", onclick: () => change({ focus: null }) })));
}

function nothingToDraw({ find, focus }, change) {
  const reset = button("Show everything", { icon: "X", onclick: () => change({ find: "", focus: null }) });
  if (focus) {
    const text = "It does not exist, is internal, or you are not allowed to see it.";
    return emptyState({ icon: "Search", title: `${focusedName(focus)} is not in the graph`, text, action: reset });
  }
  if (find) return emptyState({ icon: "Search", title: `Nothing matches "${find}"`, action: reset });
  return emptyState({
    icon: "Workflow",
    title: "Nothing is connected yet",
    text: "A topic appears here when a consumer group commits offsets for it, or when a SQL query or connector uses it.",
    action: button("Browse topics", { icon: "Layers", href: "/topics" }),
  });
}

function legend(nodes) {
  const entry = ([kind, { label, icon: iconName }]) => {
    const number = [...nodes].filter((node) => node.kind === kind).length;
    return number > 0 && h("li", { class: kind }, icon(iconName), label, badge(count(number)));
  };
  return h("ul.lineage-legend", null, Object.entries(KINDS).map(entry));
}

function canvas({ graph, selection, drawing }, scale, focus, setFocus) {
  const { width, height, boxes, edges } = drawing;
  const arrow = svg("marker", { id: "arrow", viewBox: "0 0 8 8", refX: 8, refY: 4, markerWidth: 6, markerHeight: 6, orient: "auto" },
    svg("path", { d: "M0 0L8 4L0 8z" }));
  const edge = ({ from, to, points }) => svg("path", { class: "edge", d: curve(points), "marker-end": "url(#arrow)", "data-key": `${from} > ${to}` });
  return h("div.lineage-viewport", { tabindex: 0, role: "region", "aria-label": "Lineage graph" },
    h("div.lineage-canvas", { style: { width: `${width}px`, height: `${height}px`, zoom: String(scale) } },
      svg("svg", { width, height, "aria-hidden": "true" }, arrow, edges.map(edge)),
      h("ul", null, boxes.map((box) => nodeBox(graph.get(box.key), box, selection.nodes, box.key === focus, setFocus)))));
}

/** Returns an SVG path that passes through each point horizontally. */
function curve(points) {
  const segment = ({ x, y }, index) => {
    const previous = points[index - 1];
    if (!previous) return `M${x} ${y}`;
    const middle = (previous.x + x) / 2;
    return `C${middle} ${previous.y} ${middle} ${y} ${x} ${y}`;
  };
  return points.map(segment).join("");
}

function nodeBox(node, { x, y }, shown, isFocused, setFocus) {
  const kind = KINDS[node.kind];
  const style = { left: `${x}px`, top: `${y}px`, width: `${NODE.width}px`, height: `${NODE.height}px` };
  // Screen readers cannot see the edges.
  const neighbors = (label, all) => {
    const names = [...all].filter((other) => shown.has(other)).map((other) => other.name);
    return names.length > 0 && ` ${label}: ${names.join(", ")}.`;
  };
  return h("li", { class: `lineage-node ${node.kind}${isFocused ? " current" : ""}`, style, "data-key": node.key },
    h("div.name", null,
      icon(kind.icon),
      h("a.row", { href: kind.href(node.name) }, clippedName(node.label)),
      button(`Focus on ${node.name}`, {
        kind: "ghost", icon: "Crosshair", iconOnly: true, small: true, "aria-pressed": String(isFocused),
        onclick: () => setFocus(isFocused ? null : node.key),
      })),
    h("div.status", null, kind.status(node)),
    h("div.muted.detail", { title: detail(node) }, detail(node)),
    h("span.visually-hidden", null, `${kind.label}.`, neighbors("Upstream", node.inputs), neighbors("Downstream", node.outputs)));
}

function detail({ kind, item, lag }) {
  if (kind === "topic") return `${plural(item.partitions, "partition")}, ${plural(item.replicas, "replica")}`;
  if (item.type === "source") return `Source, ${plural(item.tasks.length, "task")}`;
  if (kind === "query" && item.error) return item.error;
  if (!lag) return "No committed offsets";
  const timeLag = lag.seconds >= 1 && `(${duration(lag.seconds)} behind)`;
  return [`Lag ${formatLag(lag)}`, timeLag, lagAge(lag)].filter(Boolean).join(" ");
}

function topicStatus({ item }) {
  return [healthBadge(item), item.is_internal && badge("internal")];
}

function groupStatus({ item, lag }) {
  return [item.state && stateBadge(item.state), lagBadge(lag)];
}

const RUN_TONES = { RUNNING: "good", ERROR: "bad", FAILED: "bad", PAUSED: "warn" };

function runStatus({ item, lag }) {
  const failed = (item.tasks ?? []).filter((task) => task.state === "FAILED").length;
  const state = item.state === "ERROR" ? "Failed" : item.state[0] + item.state.slice(1).toLowerCase();
  return [
    badge(state, RUN_TONES[item.state]),
    failed ? badge(plural(failed, "failed task"), "bad") : item.state === "RUNNING" && lagBadge(lag),
  ];
}
