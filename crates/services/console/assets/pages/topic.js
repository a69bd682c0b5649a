// Topic page: record search and live tail, partitions, consumer groups and configuration.

import { get, path, post, remove } from "../lib/api.js";
import { openDialog } from "../lib/dialog.js";
import { h, table } from "../lib/dom.js";
import { records } from "./topic-records.js";
import { consumersByTopic } from "./topics.js";
import { count, duration, plural, size, formatLag } from "../lib/format.js";

const TABS = [["", "Records"], ["partitions", "Partitions"], ["readers", "Consumers"], ["settings", "Configuration"]];

export function topic(page) {
  const [, name, tab = ""] = page.parts;
  const state = { topic: null };
  page.every(5000, async () => {
    state.topic = await get(path("api", "topics", name), {}, page.signal);
  });
  const inner = { "": records, partitions, consumersByTopic: consumersTab, settings }[tab] ?? records;
  const view = inner(page, name, state);
  const link = ([key, title]) => h("a", { href: key ? path("topics", name, key) : path("topics", name), "aria-current": key === tab ? "page" : null }, title);
  return {
    title: name,
    view: () => [
      h("div.head", null, h("h1", null, name), h("span.muted", null, state.topic && summary(state.topic)),
        state.topic?.has_hidden && h("span.tag", { title: "The console was started with --console-hide" }, "masked fields")),
      h("div.tabs", null, h("nav", { "aria-label": "Topic tabs" }, TABS.map(link)), view.actions?.()),
      view(),
    ],
  };
}

function summary(topic) {
  const known = topic.partitions.filter((item) => item.end !== null);
  const offsets = known.reduce((sum, item) => sum + Number(item.end) - Number(item.start), 0);
  return `${plural(topic.partitions.length, "partition")} · ${plural(offsets, "offset")}${known.length < topic.partitions.length ? " (excluding offline partitions)" : ""}`;
}

function partitions(page, name, state) {
  const list = table(page, {
    label: "Partitions",
    id: (item) => String(item.partition),
    columns: [
      { name: "Partition", sortBy: (item) => item.partition, render: (item) => String(item.partition), width: "7rem" },
      { name: "Leader", sortBy: (item) => item.leader, render: (item) => (item.leader === null ? h("span.tag.bad", null, "none") : `broker ${item.leader}`), width: "9rem" },
      { name: "Replicas", render: (item) => item.replicas.map((node) => h("span", { class: item.in_sync.includes(node) ? "tag" : "tag warn", title: item.in_sync.includes(node) ? "in sync" : "out of sync" }, String(node))) },
      { name: "Start offset", kind: "number wide", sortBy: (item) => Number(item.start), render: (item) => count(item.start) },
      { name: "End offset", kind: "number", sortBy: (item) => Number(item.end), render: (item) => count(item.end) },
    ],
  });
  return () => (state.topic ? list.view(state.topic.partitions) : h("p.muted", null, "Loading …"));
}

function consumersTab(page, name) {
  let results = null;
  page.every(5000, async () => {
    results = consumersByTopic((await get("/api/groups", {}, page.signal)).groups).get(name) ?? [];
  });
  const list = table(page, {
    label: "Consumer groups",
    id: (group) => group.id,
    sortColumn: 1,
    descending: true,
    empty: "No consumer group has committed offsets for this topic.",
    columns: [
      { name: "Group", sortBy: (group) => group.id, render: (group) => h("a.row", { href: path("groups", group.id) }, group.id) },
      { name: "Lag", kind: "number", sortBy: (group) => group.records, render: formatLag },
      { name: "Time lag", kind: "number", sortBy: (group) => group.seconds, render: (group) => duration(group.seconds) },
    ],
  });
  return () => (results ? list.view(results) : h("p.muted", null, "Loading …"));
}

/** Returns a human-readable suffix for a duration or size config, such as ", 7 d". */
function humanReadable({ name, value }) {
  const number = Number(value);
  if (!(number > 0) || number > Number.MAX_SAFE_INTEGER) return "";
  if (name.endsWith(".ms") && number >= 1000) return `, ${duration(number / 1000)}`;
  return name.endsWith(".bytes") && number >= 1000 ? `, ${size(number)}` : "";
}

function settings(page, name) {
  const state = { configs: null, all: true, editing: null };
  page.every(15000, async () => {
    state.configs = (await get(path("api", "topics", name, "configs"), {}, page.signal)).configs;
  });
  const edit = (config) => {
    state.editing = config;
    page.update();
  };
  const set = async (value) => {
    try {
      state.configs = (await post(path("api", "topics", name, "configs"), { [state.editing.name]: value })).configs;
      edit(null);
    } catch (error) {
      edit({ ...state.editing, errorMessage: error.message });
    }
  };
  const dialog = ({ name: config, value, default_value: defaultValue, errorMessage }) => h("dialog", { "aria-labelledby": "config", onclose: () => edit(null) },
    h("form", { onsubmit: (event) => { event.preventDefault(); set(new FormData(event.target).get("value")); } },
      h("h2", { id: "config" }, config),
      h("label", null, "Value", h("input", { name: "value", value: value ?? "", autofocus: true })),
      h("p.muted", null, defaultValue === null ? "No default value." : `Default: ${defaultValue}`),
      h("p.bad", { role: "alert" }, errorMessage),
      h("div.buttons", null, h("button.primary", null, "Save"), h("button", { type: "button", onclick: () => set(null) }, "Reset to default"), h("button", { type: "button", onclick: () => edit(null) }, "Cancel"))));
  const list = table(page, {
    label: "Configuration",
    id: (config) => config.name,
    empty: "All configs have their default values.",
    columns: [
      // Non-default configs sort first.
      { name: "Name", sortBy: (config) => `${config.is_default ? 1 : 0} ${config.name}`, render: (config) => (page.session?.read_only ? config.name : h("button.row", { type: "button", onclick: () => edit(config) }, config.name)) },
      { name: "Value", render: (config) => (config.is_secret ? h("em", null, "sensitive") : [!config.is_default && h("span.tag.warn", null, "overridden"), config.value || h("em", null, "empty"), h("span.muted", null, humanReadable(config))]) },
      { name: "Source", kind: "wide", render: (config) => (config.source === "default" ? h("span.muted", null, "default") : config.source) },
      { name: "Default", kind: "wide", render: (config) => h("span.muted", null, config.is_default ? "" : config.default_value) },
    ],
  });
  const toggle = (event) => {
    state.all = !event.target.checked;
    page.update();
  };
  const confirmDeletion = () => openDialog(page, {
    title: `Delete topic ${name}?`,
    action: "Delete",
    danger: true,
    confirmName: name,
    submit: async () => {
      await remove(path("api", "topics", name));
      page.go("/topics");
      return `Deleted topic ${name}.`;
    },
  });
  return () => (state.configs ? [
    h("div.tools", null, h("label.check", null, h("input", { type: "checkbox", checked: !state.all, onchange: toggle }), "Show only non-default configs"),
      !page.session?.read_only && h("button.muted", { type: "button", onclick: confirmDeletion }, "Delete topic")),
    list.view(state.configs.filter((config) => state.all || !config.is_default)),
    state.editing && dialog(state.editing),
  ] : h("p.muted", null, "Loading …"));
}
