// Topic page: record search and live tail, partitions, consumer groups and configuration.

import { buildUrl, get, lines, path, post, remove } from "../lib/api.js";
import { openDialog } from "../lib/dialog.js";
import { h, table } from "../lib/dom.js";
import { recordPanel } from "./record.js";
import { consumersByTopic } from "./topics.js";
import { count, duration, iso, plural, size, time, formatLag } from "../lib/format.js";

const TABS = [["", "Records"], ["partitions", "Partitions"], ["readers", "Consumers"], ["settings", "Configuration"]];
const TIME_RANGES = [["", "Any time"], ["300", "Last 5 minutes"], ["3600", "Last hour"], ["86400", "Last day"], ["604800", "Last 7 days"], ["between", "Between …"]];
const SEARCH_MODES = [["text", "Anywhere"], ["key", "Key equals"], ["value", "Value contains"], ["header", "Header contains"], ["where", "Expression"]];
/** Recognizes a filter expression by how it starts: `key = 77`, `not (value.price > 10)`. */
const EXPRESSION = /^[\s(]*(not\b)?[\s(]*(key|value|header|partition|offset|timestamp|size|anywhere)\b[^\s=<>!]*\s*(=|!=|<|>|contains\b|matches\b)/;
const HINTS = {
  text: "Text in keys, values or headers, or key = 77",
  key: "Exact key",
  value: "Text in the value",
  header: "name=value, or a header name",
  where: "value.price > 10 and key contains 'abc'",
};
const PAGE_SIZE = 50;
const LIVE_MAX = 500;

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

/** Converts the page's URL parameters to the API's search parameters. */
function searchParameters(query) {
  const kind = query.get("in") ?? "text";
  const text = query.get("find") ?? "";
  const quoted = (item) => `'${item.replaceAll("'", "''")}'`;
  const parameters = { partition: query.get("partition"), limit: query.get("limit") ?? PAGE_SIZE };
  if (text && kind === "value") parameters.where = `value contains ${quoted(text)}`;
  else if (text && kind === "header") {
    const [header, ...value] = text.split("=");
    parameters.where = value.length ? `header[${quoted(header)}] contains ${quoted(value.join("="))}` : `header[${quoted(header)}] != null`;
  } else if (text) parameters[kind === "text" && EXPRESSION.test(text) ? "where" : kind] = text;
  const since = query.get("since");
  if (since === "between") Object.assign(parameters, { from: query.get("after"), to: query.get("before") });
  else if (since) parameters.from = Date.now() - Number(since) * 1000;
  return parameters;
}

/** Formats a timestamp in local time for a datetime-local input. */
const toDateTimeInput = (millis) => (millis ? new Date(millis - new Date(Number(millis)).getTimezoneOffset() * 60000).toISOString().slice(0, 19) : "");
const newestFirst = (a, b) => b.timestamp - a.timestamp || b.partition - a.partition || b.offset - a.offset;

function records(page, name) {
  const state = { results: [], done: null, errorMessage: null, activeSearch: null, live: false, selected: new Set(), open: page.query.get("open") };
  const panel = recordPanel(page, name, () => show(null));
  const url = path("api", "topics", name, "records");

  async function search() {
    state.activeSearch?.abort();
    const controller = new AbortController();
    const limit = state.live ? LIVE_MAX : Number(page.query.get("limit") ?? PAGE_SIZE);
    Object.assign(state, { results: [], done: null, errorMessage: null, activeSearch: controller });
    page.update();
    const onLine = (line) => {
      if (line.record) {
        const index = state.results.findIndex((item) => newestFirst(line.record, item) < 0);
        state.results.splice(index < 0 ? state.results.length : index, 0, line.record);
        if (state.results.length > limit) state.results.pop();
      }
      state.done = line.progress ?? line.end ?? state.done;
      state.errorMessage = line.following ? null : line.error_message ?? state.errorMessage;
      if (line.end) state.activeSearch = null;
      page.update();
    };
    const parameters = { ...searchParameters(page.query), follow: state.live };
    try {
      await lines(url, parameters, onLine, AbortSignal.any([controller.signal, page.signal]));
    } catch (error) {
      if (error.name === "AbortError") return;
      state.errorMessage = error.message ?? "the connection was lost";
    }
    if (state.activeSearch === controller) state.activeSearch = null;
    page.update();
  }

  const setQuery = (changes) => page.setQuery({ ...Object.fromEntries(page.query), ...changes });
  function show(record) {
    state.open = record && `${record.partition}:${record.offset}`;
    setQuery({ open: state.open });
    if (record) panel.open(record.partition, record.offset);
    page.update();
  }
  const submit = (event) => {
    event?.preventDefault();
    const fields = Object.fromEntries(new FormData(document.getElementById("search")));
    // Store epoch milliseconds in the URL, so that it works in any time zone.
    for (const name of ["after", "before"]) fields[name] = fields[name] ? new Date(fields[name]).getTime() : null;
    setQuery({ ...fields, limit: null });
    search();
  };
  const stop = () => {
    state.activeSearch?.abort();
    Object.assign(state, { activeSearch: null, live: false, isStopped: true });
    page.update();
  };
  const follow = () => {
    state.live = !state.live;
    search();
  };

  const select = (label, field, options, value) => h("select", { name: field, "aria-label": label, value: value ?? "", onchange: field === "in" ? () => page.update() : submit }, options.map(([key, title]) => h("option", { value: key }, title)));
  const form = () => {
    const kind = document.querySelector("#search [name=in]")?.value ?? page.query.get("in") ?? "text";
    return h("form.tools", { id: "search", role: "search", onsubmit: submit },
      select("Search in", "in", SEARCH_MODES, page.query.get("in") ?? "text"),
      h("input", { type: "search", name: "find", "aria-label": "Search text", placeholder: HINTS[kind], value: page.query.get("find") ?? "", spellcheck: "false" }),
      select("Time range", "since", TIME_RANGES, page.query.get("since")),
      page.query.get("since") === "between" && ["after", "before"].map((field) => h("input", { "data-key": field, name: field, type: "datetime-local", step: 1, "aria-label": field === "after" ? "From" : "To", value: toDateTimeInput(page.query.get(field)) })),
      h("input.narrow", { name: "partition", inputmode: "numeric", pattern: "[0-9]*", "aria-label": "Partition", placeholder: "Partition", value: page.query.get("partition") ?? "" }),
      h("button.primary", null, "Search"),
      h("button", { type: "button", "aria-pressed": String(state.live), onclick: follow }, state.live ? "Stop live tail" : "Live tail"));
  };
  const downloadLink = (as, title) => h("a", { href: buildUrl(path("api", "topics", name, "download"), { ...searchParameters(page.query), limit: null, as }), download: true, title: "Download all records that match the search" }, title);
  const actions = () => h("div.actions", null, h("span.muted", null, "Download"), downloadLink("jsonl", "JSON lines"), downloadLink("csv", "CSV"),
    !page.session?.read_only && h("button.muted", { type: "button", onclick: () => panel.openEditor(null) }, "Produce record"));

  const id = (record) => `${record.partition}:${record.offset}`;
  const progress = () => {
    const { done, activeSearch, live, results } = state;
    const deadLetterIds = results.filter((record) => record.is_dead_letter).map(id);
    const all = () => {
      state.selected = new Set(deadLetterIds);
      page.update();
    };
    const speed = done?.ms > 300 ? `, ${size((done.bytes * 1000) / done.ms)}/s` : "";
    const part = done && done.total_offsets > 0 ? Math.min(100, (done.offsets / done.total_offsets) * 100) : 0;
    let text = "";
    if (live) text = `Live tail: ${plural(results.length, "record")} so far`;
    else if (activeSearch) text = done ? `Scanned ${count(done.offsets)} of ${count(done.total_offsets)} offsets${speed}; ${plural(results.length, "record")} found` : "Searching …";
    else if (done) text = `${plural(results.length, "record")}, newest first${done.ms > 300 ? `; ${count(done.offsets)} of ${count(done.total_offsets)} offsets scanned in ${duration(done.ms / 1000)}${speed}` : ""}`;
    return h("div.progress", null,
      h("div.track", { class: activeSearch && !live ? "track running" : "track" }, h("span", { style: { width: `${activeSearch && !live ? part : 0}%` } })),
      h("p.muted", { role: "status" }, text, state.errorMessage && h("span.bad", null, ` ${state.errorMessage}`)),
      activeSearch && !live && h("button.muted", { type: "button", onclick: stop }, "Stop"),
      deadLetterIds.length > state.selected.size && deadLetterIds.length > 1 && !page.session?.read_only && h("button.muted", { type: "button", onclick: all }, `Select all ${plural(deadLetterIds.length, "dead letter")}`),
      state.selected.size > 0 && h("button", { type: "button", onclick: () => panel.redrive([...state.selected]) }, `Redrive ${plural(state.selected.size, "dead letter")}`));
  };

  const cell = (part, nullLabel) => (part ? h("span", { class: `data ${part.format}` }, part.text || h("em", null, "empty")) : h("em", null, nullLabel));
  const row = (record) => {
    const toggleSelected = (event) => {
      if (event.target.checked) state.selected.add(id(record));
      else state.selected.delete(id(record));
      page.update();
    };
    return h("tr", { "data-key": id(record), class: id(record) === state.open ? "selected" : null },
      h("td", null, record.is_dead_letter && h("input", { type: "checkbox", "aria-label": `Select dead letter ${id(record)}`, checked: state.selected.has(id(record)), onchange: toggleSelected }),
        h("button.row", { type: "button", onclick: () => show(record), title: iso(record.timestamp) }, time(record.timestamp))),
      h("td.number.wide", null, id(record)),
      h("td", null, cell(record.key, "no key")),
      h("td", null, record.kind && h("span.tag", null, record.kind), cell(record.value, "tombstone")));
  };
  const more = () => {
    setQuery({ limit: Math.min(5000, Number(page.query.get("limit") ?? PAGE_SIZE) * 4) });
    search();
  };
  const view = () => {
    const { results, activeSearch, done } = state;
    const limit = Number(page.query.get("limit") ?? PAGE_SIZE);
    const isEmpty = !activeSearch && done && results.length === 0;
    return [form(), progress(),
      h("div.split", { class: state.open || panel.isOpen() ? "split open" : "split" },
        h("div.list", null,
          h("table.rows.records", null,
            h("colgroup", null, [["9.5rem"], ["7rem", "wide"], ["22%"], ["auto"]].map(([width, kind]) => h("col", { class: kind, style: { width } }))),
            h("thead", null, h("tr", null, h("th", { scope: "col" }, "Time"), h("th.number.wide", { scope: "col" }, "Partition:offset"), h("th", { scope: "col" }, "Key"), h("th", { scope: "col" }, "Value"))),
            h("tbody", null, results.map(row))),
          isEmpty && h("p.empty", null, page.query.get("find") || page.query.get("since") ? "No matching records." : "The topic has no records."),
          !activeSearch && !state.live && results.length >= limit && limit < 5000 && h("button", { type: "button", onclick: more }, "Show more")),
        panel.view())];
  };
  search();
  if (state.open) panel.open(...state.open.split(":"));
  return Object.assign(view, { actions });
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
