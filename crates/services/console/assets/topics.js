// All topics, filtered as one types. Figures are asked for the rows in sight only, so ten thousand cost no more than ten.

import { get, path, post } from "./ask.js";
import { h, table } from "./dom.js";
import { count, plural, rate, size, toRead } from "./words.js";

const FIGURES_MS = 2000;

const asTopic = ([name, partitions, replicas, internal, lacking, leaderless]) => ({ name, partitions, replicas, internal, lacking, leaderless });

export function topics(page) {
  const state = { all: null, sizes: null, sized: 0, first: null, figures: new Map(), readers: new Map(), text: page.query.get("find") ?? "", internal: page.query.has("internal"), making: null };
  page.every(10000, async () => {
    const { topics: rows } = await get("/api/topics", {}, page.signal);
    state.all = rows.map(asTopic);
    page.update();
    state.sizes = (await get("/api/sizes", {}, page.signal)).topics;
    state.sized = Date.now();
    state.first ??= { at: state.sized, sizes: state.sizes };
    page.update();
    const { groups } = await get("/api/groups", {}, page.signal);
    state.readers = readers(groups);
  });
  async function figures() {
    const names = list.shown().map((topic) => topic.name);
    if (!names.length) return;
    const found = await get("/api/figures", { topic: names }, page.signal);
    const now = performance.now();
    for (const [name, figure] of Object.entries(found.topics)) {
      const last = state.figures.get(name);
      const speed = last && figure ? ((figure.end - last.end) * 1000) / (now - last.at) : null;
      state.figures.set(name, figure && { end: figure.end, at: now, speed });
    }
  }
  page.every(FIGURES_MS, figures);

  /** Bytes that a topic grows by in an hour, by what it did while the page was open. */
  const growth = ({ name }) => {
    const { sizes, sized, first } = state;
    if (!first || sized === first.at || !sizes[name]) return null;
    return ((sizes[name][0] - (first.sizes[name]?.[0] ?? 0)) * 3_600_000) / (sized - first.at);
  };
  const grows = (bytes) => (bytes ? `${bytes < 0 ? "−" : "+"}${size(Math.abs(bytes))}/h` : bytes === 0 ? "0" : size(null));
  const state_of = (topic) => topic.leaderless ? h("span.tag.bad", null, `${plural(topic.leaderless, "partition")} without a leader`)
    : topic.lacking ? h("span.tag.warn", null, `${plural(topic.lacking, "partition")} lacking a replica`) : null;
  const list = table(page, {
    label: "Topics",
    id: (topic) => topic.name,
    empty: "No topic has this in its name.",
    columns: [
      { name: "Topic", by: (topic) => topic.name, of: (topic) => [h("a.row", { href: path("topics", topic.name) }, topic.name), state_of(topic)] },
      { name: "Partitions", kind: "number wide", width: "8rem", by: (topic) => topic.partitions, of: (topic) => count(topic.partitions) },
      { name: "Size", kind: "number", width: "7rem", by: (topic) => state.sizes?.[topic.name]?.[0], of: (topic) => size(state.sizes?.[topic.name]?.[0]) },
      { name: "Grows", kind: "number wide", width: "7.5rem", by: growth, of: (topic) => grows(growth(topic)) },
      { name: "Written", kind: "number", width: "8rem", by: (topic) => state.figures.get(topic.name)?.speed, of: (topic) => rate(state.figures.get(topic.name)?.speed) },
      { name: "Read by", kind: "wide", width: "24%", of: (topic) => readBy(state.readers.get(topic.name)) },
    ],
  });
  let chosen = { rows: [] };
  const choose = () => {
    const { all, text, internal } = state;
    if (chosen.all !== all || chosen.text !== text || chosen.internal !== internal) {
      const part = text.toLowerCase();
      const rows = (all ?? []).filter((topic) => (internal || !topic.internal) && topic.name.toLowerCase().includes(part));
      chosen = { all, text, internal, rows };
    }
    return chosen.rows;
  };
  const view = () => {
    const rows = choose();
    const type = (event) => {
      state.text = event.target.value;
      history.replaceState(null, "", state.text ? `/topics?find=${encodeURIComponent(state.text)}` : "/topics");
      page.update();
    };
    const toggle = (event) => {
      state.internal = event.target.checked;
      page.update();
    };
    return [
      h("div.head", null, h("h1", null, "Topics"), h("span.quiet", null, state.all ? plural(rows.length, "topic") : ""),
        !page.session?.read_only && h("button", { type: "button", onclick: () => make({}) }, "New topic")),
      h("div.tools", null,
        h("input", { type: "search", "aria-label": "Filter topics by name", placeholder: "Filter by name", value: state.text, oninput: type }),
        h("label.check", null, h("input", { type: "checkbox", checked: state.internal, onchange: toggle }), "Kafka's own")),
      state.all ? list.view(rows) : h("p.quiet", null, page.trouble ? "Nothing is known yet." : "Asking the cluster …"),
      state.making && dialog(),
    ];
  };
  const make = (making) => {
    state.making = making;
    page.update();
  };
  const dialog = () => {
    const send = async (event) => {
      event.preventDefault();
      const fields = new FormData(event.target);
      const number = (name) => (fields.get(name) ? Number(fields.get(name)) : null);
      try {
        await post("/api/topics", { name: fields.get("name"), partitions: number("partitions"), replicas: number("replicas") });
        make(null);
        state.all = (await get("/api/topics")).topics.map(asTopic);
        page.update();
      } catch (error) {
        make({ why: error.message });
      }
    };
    return h("dialog", { "aria-labelledby": "new", onclose: () => make(null) },
      h("form", { onsubmit: send }, h("h2", { id: "new" }, "New topic"),
        h("label", null, "Name", h("input", { name: "name", required: true, autofocus: true, pattern: "[a-zA-Z0-9._\\-]+", title: "letters, digits, points, hyphens and underscores" })),
        h("label", null, "Partitions", h("input", { name: "partitions", type: "number", min: 1, placeholder: "the cluster's default" })),
        h("label", null, "Replicas", h("input", { name: "replicas", type: "number", min: 1, placeholder: "the cluster's default" })),
        h("p.bad", { role: "alert" }, state.making.why),
        h("div.buttons", null, h("button.primary", null, "Make it"), h("button", { type: "button", onclick: () => make(null) }, "Cancel"))));
  };
  return { title: "Topics", view };
}

/** The groups of each topic, the one that is furthest behind first. */
export function readers(groups) {
  const by = new Map();
  for (const { id, lag } of groups) {
    for (const topic of lag?.topics ?? []) by.set(topic.topic, [...(by.get(topic.topic) ?? []), { id, ...topic }]);
  }
  for (const all of by.values()) all.sort((a, b) => (b.records ?? 0) - (a.records ?? 0));
  return by;
}

/** The group that is furthest behind, and how many others there are. */
export function readBy(groups) {
  if (!groups) return null;
  const [first, ...others] = groups;
  return [h("a", { href: path("groups", first.id) }, first.id), first.records > 0 && h("span.quiet", null, ` ${toRead(first)} to read`),
    others.length > 0 && h("span.quiet", { title: others.map((group) => group.id).join(", ") }, `, ${others.length} more`)];
}
