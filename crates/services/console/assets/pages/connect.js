// The list of Kafka Connect connectors.

import { get, path } from "../lib/api.js";
import { h, table } from "../lib/dom.js";
import { count } from "../lib/format.js";
import { nameCell, topicsCell } from "../lib/names.js";
import { badge, button, card, emptyState, loading, pageHeader, searchBox, segmented, stats } from "../lib/ui.js";
import { createConnector } from "./connector-config.js";

const POLL_MS = 5000;
const STATE_TONES = { RUNNING: "good", PAUSED: "warn", STOPPED: "warn", FAILED: "bad", RESTARTING: "info" };

export const capitalize = (text) => text[0].toUpperCase() + text.slice(1).toLowerCase();
export const shortClassName = (name) => name?.split(".").at(-1);
export const stateBadge = (state) => badge(capitalize(state), STATE_TONES[state]);
export const tasksIn = (connector, state) => connector.tasks.filter((task) => task.state === state);
export const hasFailure = (connector) => connector.state === "FAILED" || tasksIn(connector, "FAILED").length > 0;

/** Renders a connector's state. Connect reports a connector as running even if all of its tasks have failed. */
export function connectorBadge(connector) {
  const failed = tasksIn(connector, "FAILED").length;
  if (!failed || connector.state === "FAILED") return stateBadge(connector.state);
  return badge(failed === 1 ? "Task failed" : "Tasks failed", "bad");
}

const COLUMNS = [
  { name: "Connector", sortBy: (row) => row.name, render: (row) => nameCell(path("connect", row.name), row.name) },
  { name: "Status", width: "8rem", sortBy: (row) => (hasFailure(row) ? "" : row.state), render: connectorBadge },
  { name: "Type", kind: "wide", width: "6.5rem", sortBy: (row) => row.type, render: (row) => capitalize(row.type) },
  { name: "Class", kind: "wide", sortBy: (row) => shortClassName(row.class), render: (row) => h("span", { title: row.class }, shortClassName(row.class)) },
  { name: "Topics", kind: "wide", render: (row) => topicsCell(row.topics, path("connect", row.name)) },
  { name: "Running tasks", kind: "number wide", width: "9rem", render: (row) => `${tasksIn(row, "RUNNING").length} of ${row.tasks.length}` },
];

function setupInstructions() {
  return card({}, emptyState({
    icon: "Cable",
    title: "Kafka Connect is not configured",
    text: ["To monitor and manage connectors here, start the console with ", h("code", null, "--console-connect URL"), ", or set ",
      h("code", null, "thalweg.console.connect.urls"), ". The URL is that of a Connect worker's REST API, usually on port 8083."],
  }));
}

function summary(connectors) {
  const failed = connectors.filter(hasFailure).length;
  const total = (tasksOf) => connectors.reduce((sum, connector) => sum + tasksOf(connector).length, 0);
  return stats([
    { label: "Connectors", value: count(connectors.length) },
    { label: "With failures", value: count(failed), tone: failed ? "bad" : null },
    { label: "Paused or stopped", value: count(connectors.filter(({ state }) => ["PAUSED", "STOPPED"].includes(state)).length) },
    { label: "Running tasks", value: `${count(total((item) => tasksIn(item, "RUNNING")))} of ${count(total((item) => item.tasks))}` },
  ]);
}

export function connect(page) {
  let data = null;
  page.every(POLL_MS, async () => (data = await get("/api/connectors", {}, page.signal)));
  const list = table(page, { label: "Connectors", columns: COLUMNS, id: (row) => row.name, empty: "No connector matches the filter." });
  const filter = () => ({ find: page.query.get("find") ?? "", show: page.query.get("show") ?? "" });
  const setFilter = (changes) => {
    page.setQuery({ ...filter(), ...changes }, { replace: true });
    page.update();
  };
  const content = () => {
    if (!data) return loading(page);
    if (!data.configured) return setupInstructions();
    if (!data.connectors.length) {
      return card({}, emptyState({ icon: "Cable", title: "No connectors", text: "A connector copies data between topics and another system." }));
    }
    const { find, show } = filter();
    const isShown = (row) => (!show || (show === "failed" ? hasFailure(row) : row.type === show))
      && [row.name, row.class, ...row.topics].join(" ").toLowerCase().includes(find.toLowerCase());
    return [
      summary(data.connectors),
      h("div.tools", null,
        searchBox("Filter by name, class or topic", { value: find, oninput: (event) => setFilter({ find: event.target.value }) }),
        segmented("Show", [["", "All"], ["source", "Sources"], ["sink", "Sinks"], ["failed", "Failed"]], show, (value) => setFilter({ show: value }))),
      list.view(data.connectors.filter(isShown)),
    ];
  };
  const create = () => data?.can_configure && button("Create connector", { kind: "primary", icon: "Plus", onclick: () => createConnector(page) });
  return { title: "Kafka Connect", view: () => [pageHeader({ title: "Kafka Connect", actions: create() }), content()] };
}
