// One connector: its tasks, the traces of its failures, its config, and the actions on it.

import { get, path, post, remove } from "../lib/api.js";
import { openDialog } from "../lib/dialog.js";
import { h } from "../lib/dom.js";
import { UNKNOWN, plural } from "../lib/format.js";
import { wrappedName } from "../lib/names.js";
import { badge, button, callout, card, details, emptyState, grid, loading, pageHeader, simpleTable } from "../lib/ui.js";
import { capitalize, connectorBadge, hasFailure, stateBadge, tasksIn } from "./connect.js";
import { editConnector } from "./connector-config.js";

const POLL_MS = 3000;

/** Asks for confirmation, and then posts `body` to the connector's `endpoint`. */
function confirmAction(page, { name }, { title, action, effect, endpoint, body = {}, done }) {
  const submit = async () => {
    await post(path("api", "connectors", name, endpoint), body);
    return done;
  };
  openDialog(page, { title, action, review: () => effect, submit });
}

function restart(page, data, subject, effect, body) {
  const title = `Restart ${subject}`;
  confirmAction(page, data, { title, action: "Restart", effect, endpoint: "restart", body, done: `Requested a restart of ${subject}.` });
}

function deleteConnector(page, data) {
  openDialog(page, {
    title: `Delete connector ${data.name}`,
    action: "Delete",
    danger: true,
    confirmName: data.name,
    review: () => [
      callout("warn", `This stops ${plural(data.tasks.length, "task")} and deletes the connector's config. You cannot undo it.`),
      "Its topics and offsets are kept, so a new connector with the same name continues where this one stopped.",
    ],
    submit: async () => {
      await remove(path("api", "connectors", data.name));
      page.go("/connect");
      return `Deleted connector ${data.name}.`;
    },
  });
}

function actions(page, data) {
  const { name } = data;
  const [action, iconName, effect] = ["PAUSED", "STOPPED"].includes(data.state)
    ? ["Resume", "Play", "The connector continues to copy records from where it stopped."]
    : ["Pause", "Pause", "The connector copies no records until you resume it."];
  const pauseOrResume = { title: `${action} ${name}`, action, effect, endpoint: action.toLowerCase(), done: `${action}d connector ${name}.` };
  const restartFailed = () => restart(page, data, `the failed parts of ${name}`, "Tasks that are running are not interrupted.", { only_failed: true });
  const restartAll = () => restart(page, data, name, `This restarts the connector and its ${plural(data.tasks.length, "task")}.`, {});
  return [
    hasFailure(data) && button("Restart failed", { kind: "primary", icon: "RotateCcw", onclick: restartFailed }),
    button("Restart", { icon: "RefreshCw", onclick: restartAll }),
    button(action, { icon: iconName, onclick: () => confirmAction(page, data, pauseOrResume) }),
    button("Delete", { kind: "danger", icon: "Trash2", onclick: () => deleteConnector(page, data) }),
  ];
}

/** Renders a Java stack trace, led by its root cause. */
function failure(title, trace) {
  const lines = trace.split("\n");
  const cause = lines.findLast((line) => line.startsWith("Caused by: "))?.slice("Caused by: ".length) ?? lines[0];
  return card({ title }, callout("bad", cause),
    lines.length > 1 && h("details.reference", null, h("summary", null, "Stack trace"), h("pre", { tabindex: 0 }, trace)));
}

function tasksCard(page, data) {
  const restartTask = ({ id }) => button("Restart", {
    small: true,
    icon: "RefreshCw",
    "aria-label": `Restart task ${id}`,
    onclick: () => restart(page, data, `task ${id} of ${data.name}`, "The task continues from its last committed offsets.", { task: id }),
  });
  const columns = [
    { name: "Task", render: (task) => task.id },
    { name: "Status", render: (task) => stateBadge(task.state) },
    { name: "Worker", kind: "wide", render: (task) => task.worker },
    data.can_alter && { name: "Actions", kind: "row-actions", render: restartTask },
  ].filter(Boolean);
  const empty = emptyState({ title: "No tasks", text: "The connector is stopped, has failed, or has not started any yet." });
  return card({ title: "Tasks", actions: badge(`${tasksIn(data, "RUNNING").length} of ${data.tasks.length} running`), flush: true },
    simpleTable({ label: "Task list", columns, rows: data.tasks, id: (task) => `task ${task.id}`, empty }));
}

function detailsCard(data) {
  const topicLink = (topic) => h("li", null, h("a", { href: path("topics", topic) }, wrappedName(topic)));
  return card({ title: "Details" }, details([
    ["Type", capitalize(data.type)],
    ["Class", data.class],
    ["Worker", data.worker ?? UNKNOWN],
    ["Topics", data.topics.length ? h("ul", null, data.topics.map(topicLink)) : "None yet"],
    data.group && ["Consumer group", h("a", { href: path("groups", data.group) }, data.group)],
  ]));
}

function configCard(page, data) {
  const edit = data.can_configure && button("Edit", { small: true, icon: "Pencil", onclick: () => editConnector(page, data) });
  const columns = ["Name", "Value"].map((name, index) => ({ name, render: (entry) => h("code.config-text", null, entry[index]) }));
  return card({ title: "Config", actions: edit, flush: true }, simpleTable({ label: "Configs", columns, rows: Object.entries(data.config) }));
}

export function connector(page) {
  const name = page.parts[1];
  let data = null;
  page.every(POLL_MS, async () => (data = await get(path("api", "connectors", name), {}, page.signal)));
  const view = () => [
    pageHeader({
      title: name,
      parent: { label: "Kafka Connect", href: "/connect" },
      badges: data && connectorBadge(data),
      actions: data?.can_alter && actions(page, data),
    }),
    data ? [
      data.trace && failure("The connector failed", data.trace),
      data.tasks.filter((task) => task.trace).map((task) => failure(`Task ${task.id} failed`, task.trace)),
      grid(tasksCard(page, data), detailsCard(data)),
      configCard(page, data),
    ] : loading(page),
  ];
  return { title: name, view };
}
