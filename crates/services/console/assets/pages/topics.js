// Topics page. Offsets are requested only for the visible rows, so 10,000 topics cost no more than 10.

import { get, path, post } from "../lib/api.js";
import { h, table } from "../lib/dom.js";
import { count, plural, rate, size, formatLag } from "../lib/format.js";

const OFFSETS_POLL_MS = 2000;

const asTopic = ([name, partitions, replicas, internal, underReplicated, offline]) => ({ name, partitions, replicas, internal, underReplicated, offline });

export function topics(page) {
  const state = { all: null, sizes: null, sizesUpdatedAt: 0, first: null, throughput: new Map(), consumersByTopic: new Map(), text: page.query.get("find") ?? "", internal: page.query.has("internal"), createForm: null };
  page.every(10000, async () => {
    const { topics: rows } = await get("/api/topics", {}, page.signal);
    state.all = rows.map(asTopic);
    page.update();
    state.sizes = (await get("/api/sizes", {}, page.signal)).topics;
    state.sizesUpdatedAt = Date.now();
    state.first ??= { sampledAt: state.sizesUpdatedAt, sizes: state.sizes };
    page.update();
    const { groups } = await get("/api/groups", {}, page.signal);
    state.consumersByTopic = consumersByTopic(groups);
  });
  async function loadOffsets() {
    const names = list.visibleRows().map((topic) => topic.name);
    if (!names.length) return;
    const response = await get("/api/record-counts", { topic: names }, page.signal);
    const now = performance.now();
    for (const [name, offsets] of Object.entries(response.topics)) {
      const last = state.throughput.get(name);
      const recordsPerSecond = last && offsets ? ((offsets.end - last.end) * 1000) / (now - last.sampledAt) : null;
      state.throughput.set(name, offsets && { end: offsets.end, sampledAt: now, recordsPerSecond });
    }
  }
  page.every(OFFSETS_POLL_MS, loadOffsets);

  /** Returns a topic's growth in bytes per hour, measured since the page was opened. */
  const growth = ({ name }) => {
    const { sizes, sizesUpdatedAt, first } = state;
    if (!first || sizesUpdatedAt === first.sampledAt || !sizes[name]) return null;
    return ((sizes[name][0] - (first.sizes[name]?.[0] ?? 0)) * 3_600_000) / (sizesUpdatedAt - first.sampledAt);
  };
  const formatGrowth = (bytes) => (bytes ? `${bytes < 0 ? "−" : "+"}${size(Math.abs(bytes))}/h` : bytes === 0 ? "0" : size(null));
  const healthTag = (topic) => topic.offline ? h("span.tag.bad", null, `${plural(topic.offline, "partition")} offline`)
    : topic.underReplicated ? h("span.tag.warn", null, `${plural(topic.underReplicated, "partition")} under-replicated`) : null;
  const list = table(page, {
    label: "Topics",
    id: (topic) => topic.name,
    empty: "No matching topics.",
    columns: [
      { name: "Topic", sortBy: (topic) => topic.name, render: (topic) => [h("a.row", { href: path("topics", topic.name) }, topic.name), healthTag(topic)] },
      { name: "Partitions", kind: "number wide", width: "8rem", sortBy: (topic) => topic.partitions, render: (topic) => count(topic.partitions) },
      { name: "Size", kind: "number", width: "7rem", sortBy: (topic) => state.sizes?.[topic.name]?.[0], render: (topic) => size(state.sizes?.[topic.name]?.[0]) },
      { name: "Growth", kind: "number wide", width: "7.5rem", sortBy: growth, render: (topic) => formatGrowth(growth(topic)) },
      { name: "Records in", kind: "number", width: "8rem", sortBy: (topic) => state.throughput.get(topic.name)?.recordsPerSecond, render: (topic) => rate(state.throughput.get(topic.name)?.recordsPerSecond) },
      { name: "Consumer groups", kind: "wide", width: "24%", render: (topic) => consumerSummary(state.consumersByTopic.get(topic.name)) },
    ],
  });
  let filtered = { rows: [] };
  const filterTopics = () => {
    const { all, text, internal } = state;
    if (filtered.all !== all || filtered.text !== text || filtered.internal !== internal) {
      const part = text.toLowerCase();
      const rows = (all ?? []).filter((topic) => (internal || !topic.internal) && topic.name.toLowerCase().includes(part));
      filtered = { all, text, internal, rows };
    }
    return filtered.rows;
  };
  const view = () => {
    const rows = filterTopics();
    const onFilterInput = (event) => {
      state.text = event.target.value;
      history.replaceState(null, "", state.text ? `/topics?find=${encodeURIComponent(state.text)}` : "/topics");
      page.update();
    };
    const toggle = (event) => {
      state.internal = event.target.checked;
      page.update();
    };
    return [
      h("div.head", null, h("h1", null, "Topics"), h("span.muted", null, state.all ? plural(rows.length, "topic") : ""),
        !page.session?.read_only && h("button", { type: "button", onclick: () => setCreateForm({}) }, "Create topic")),
      h("div.tools", null,
        h("input", { type: "search", "aria-label": "Filter topics by name", placeholder: "Filter by name", value: state.text, oninput: onFilterInput }),
        h("label.check", null, h("input", { type: "checkbox", checked: state.internal, onchange: toggle }), "Show internal topics")),
      state.all ? list.view(rows) : h("p.muted", null, page.errorMessage ? "No data available." : "Loading …"),
      state.createForm && dialog(),
    ];
  };
  const setCreateForm = (createForm) => {
    state.createForm = createForm;
    page.update();
  };
  const dialog = () => {
    const submit = async (event) => {
      event.preventDefault();
      const fields = new FormData(event.target);
      const number = (name) => (fields.get(name) ? Number(fields.get(name)) : null);
      try {
        await post("/api/topics", { name: fields.get("name"), partitions: number("partitions"), replicas: number("replicas") });
        setCreateForm(null);
        state.all = (await get("/api/topics")).topics.map(asTopic);
        page.update();
      } catch (error) {
        setCreateForm({ errorMessage: error.message });
      }
    };
    return h("dialog", { "aria-labelledby": "new", onclose: () => setCreateForm(null) },
      h("form", { onsubmit: submit }, h("h2", { id: "new" }, "Create topic"),
        h("label", null, "Name", h("input", { name: "name", required: true, autofocus: true, pattern: "[a-zA-Z0-9._\\-]+", title: "Letters, digits, periods, hyphens and underscores" })),
        h("label", null, "Partitions", h("input", { name: "partitions", type: "number", min: 1, placeholder: "Cluster default" })),
        h("label", null, "Replication factor", h("input", { name: "replicas", type: "number", min: 1, placeholder: "Cluster default" })),
        h("p.bad", { role: "alert" }, state.createForm.errorMessage),
        h("div.buttons", null, h("button.primary", null, "Create"), h("button", { type: "button", onclick: () => setCreateForm(null) }, "Cancel"))));
  };
  return { title: "Topics", view };
}

/** Maps each topic to its consumer groups, sorted by descending lag. */
export function consumersByTopic(groups) {
  const byTopic = new Map();
  for (const { id, lag } of groups) {
    for (const topic of lag?.topics ?? []) byTopic.set(topic.topic, [...(byTopic.get(topic.topic) ?? []), { id, ...topic }]);
  }
  for (const all of byTopic.values()) all.sort((a, b) => (b.records ?? 0) - (a.records ?? 0));
  return byTopic;
}

/** Renders the group with the most lag and the number of other groups. */
export function consumerSummary(groups) {
  if (!groups) return null;
  const [first, ...others] = groups;
  return [h("a", { href: path("groups", first.id) }, first.id), first.records > 0 && h("span.muted", null, ` lag ${formatLag(first)}`),
    others.length > 0 && h("span.muted", { title: others.map((group) => group.id).join(", ") }, `, ${others.length} more`)];
}
