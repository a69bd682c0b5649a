// One topic: its records, found and followed; its partitions, readers and settings.

import { address, get, lines, path, post, remove } from "./ask.js";
import { deletion, h, table } from "./dom.js";
import { recordPanel } from "./record.js";
import { readers } from "./topics.js";
import { count, duration, iso, plural, size, time, toRead } from "./words.js";

const TABS = [["", "Records"], ["partitions", "Partitions"], ["readers", "Readers"], ["settings", "Settings"]];
const TIMES = [["", "Any time"], ["300", "Last 5 minutes"], ["3600", "Last hour"], ["86400", "Last day"], ["604800", "Last 7 days"], ["between", "Between …"]];
const KINDS = [["text", "Anywhere"], ["key", "Key is"], ["value", "Value has"], ["header", "Header has"], ["where", "Expression"]];
/** An expression is known by its beginning: `key = 77`, `not (value.price > 10)`. */
const EXPRESSION = /^[\s(]*(not\b)?[\s(]*(key|value|header|partition|offset|timestamp|size|anywhere)\b[^\s=<>!]*\s*(=|!=|<|>|contains\b|matches\b)/;
const HINTS = {
  text: "a text of keys, values and headers, or key = 77",
  key: "a whole key",
  value: "a text of values",
  header: "name=value, or a name",
  where: "value.price > 10 and key contains 'abc'",
};
const PAGE = 50;
const LIVE_MAX = 500;

export function topic(page) {
  const [, name, tab = ""] = page.parts;
  const state = { topic: null };
  page.every(5000, async () => {
    state.topic = await get(path("api", "topics", name), {}, page.signal);
  });
  const inner = { "": records, partitions, readers: readersTab, settings }[tab] ?? records;
  const view = inner(page, name, state);
  const link = ([key, title]) => h("a", { href: key ? path("topics", name, key) : path("topics", name), "aria-current": key === tab ? "page" : null }, title);
  return {
    title: name,
    view: () => [
      h("div.head", null, h("h1", null, name), h("span.quiet", null, state.topic && summary(state.topic)),
        state.topic?.has_hidden && h("span.tag", { title: "The one who started the console has said so" }, "has hidden fields")),
      h("div.tabs", null, h("nav", { "aria-label": "Parts of the topic" }, TABS.map(link)), view.actions?.()),
      view(),
    ],
  };
}

function summary(topic) {
  const known = topic.partitions.filter((one) => one.end !== null);
  const offsets = known.reduce((sum, one) => sum + Number(one.end) - Number(one.begin), 0);
  return `${plural(topic.partitions.length, "partition")} · ${plural(offsets, "offset")}${known.length < topic.partitions.length ? ", where there is a leader" : ""}`;
}

/** What the address asks for, as the API takes it. */
function wanted(query) {
  const kind = query.get("in") ?? "text";
  const text = query.get("find") ?? "";
  const quoted = (one) => `'${one.replaceAll("'", "''")}'`;
  const parameters = { partition: query.get("partition"), limit: query.get("limit") ?? PAGE };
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

/** A time as a field has it, in this place's time. */
const asField = (millis) => (millis ? new Date(millis - new Date(Number(millis)).getTimezoneOffset() * 60000).toISOString().slice(0, 19) : "");
const newer = (a, b) => b.timestamp - a.timestamp || b.partition - a.partition || b.offset - a.offset;

function records(page, name) {
  const state = { found: [], done: null, trouble: null, searches: null, live: false, chosen: new Set(), open: page.query.get("open") };
  const panel = recordPanel(page, name, () => show(null));
  const where = path("api", "topics", name, "records");

  async function search() {
    state.searches?.abort();
    const own = new AbortController();
    const limit = state.live ? LIVE_MAX : Number(page.query.get("limit") ?? PAGE);
    Object.assign(state, { found: [], done: null, trouble: null, searches: own });
    page.update();
    const take = (line) => {
      if (line.record) {
        const at = state.found.findIndex((one) => newer(line.record, one) < 0);
        state.found.splice(at < 0 ? state.found.length : at, 0, line.record);
        if (state.found.length > limit) state.found.pop();
      }
      state.done = line.progress ?? line.end ?? state.done;
      state.trouble = line.following ? null : line.trouble ?? state.trouble;
      if (line.end) state.searches = null;
      page.update();
    };
    const parameters = { ...wanted(page.query), follow: state.live };
    try {
      await lines(where, parameters, take, AbortSignal.any([own.signal, page.signal]));
    } catch (error) {
      if (error.name === "AbortError") return;
      state.trouble = error.message ?? "the connection was lost";
    }
    if (state.searches === own) state.searches = null;
    page.update();
  }

  const remember = (changes) => page.remember({ ...Object.fromEntries(page.query), ...changes });
  function show(record) {
    state.open = record && `${record.partition}:${record.offset}`;
    remember({ open: state.open });
    if (record) panel.open(record.partition, record.offset);
    page.update();
  }
  const submit = (event) => {
    event?.preventDefault();
    const fields = Object.fromEntries(new FormData(document.getElementById("search")));
    // The address has times that are the same everywhere.
    for (const name of ["after", "before"]) fields[name] = fields[name] ? new Date(fields[name]).getTime() : null;
    remember({ ...fields, limit: null });
    search();
  };
  const stop = () => {
    state.searches?.abort();
    Object.assign(state, { searches: null, live: false, isStopped: true });
    page.update();
  };
  const follow = () => {
    state.live = !state.live;
    search();
  };

  const choice = (label, field, options, value) => h("select", { name: field, "aria-label": label, value: value ?? "", onchange: field === "in" ? () => page.update() : submit }, options.map(([key, title]) => h("option", { value: key }, title)));
  const form = () => {
    const kind = document.querySelector("#search [name=in]")?.value ?? page.query.get("in") ?? "text";
    return h("form.tools", { id: "search", role: "search", onsubmit: submit },
      choice("Look for it in", "in", KINDS, page.query.get("in") ?? "text"),
      h("input", { type: "search", name: "find", "aria-label": "Look for", placeholder: HINTS[kind], value: page.query.get("find") ?? "", spellcheck: "false" }),
      choice("Since", "since", TIMES, page.query.get("since")),
      page.query.get("since") === "between" && ["after", "before"].map((field) => h("input", { "data-key": field, name: field, type: "datetime-local", step: 1, "aria-label": field === "after" ? "From" : "To", value: asField(page.query.get(field)) })),
      h("input.narrow", { name: "partition", inputmode: "numeric", pattern: "[0-9]*", "aria-label": "Partition", placeholder: "Partition", value: page.query.get("partition") ?? "" }),
      h("button.primary", null, "Search"),
      h("button", { type: "button", "aria-pressed": String(state.live), onclick: follow }, state.live ? "Stop following" : "Follow"));
  };
  const file = (as, title) => h("a", { href: address(path("api", "topics", name, "download"), { ...wanted(page.query), limit: null, as }), download: true, title: "All records that the search chooses" }, title);
  const actions = () => h("div.actions", null, h("span.quiet", null, "Download"), file("jsonl", "JSON lines"), file("csv", "CSV"),
    !page.session?.read_only && h("button.quiet", { type: "button", onclick: () => panel.write(null) }, "Write a record"));

  const id = (record) => `${record.partition}:${record.offset}`;
  const progress = () => {
    const { done, searches, live, found } = state;
    const letters = found.filter((record) => record.is_letter).map(id);
    const all = () => {
      state.chosen = new Set(letters);
      page.update();
    };
    const speed = done?.ms > 300 ? `, ${size((done.bytes * 1000) / done.ms)}/s` : "";
    const part = done && done.of > 0 ? Math.min(100, (done.offsets / done.of) * 100) : 0;
    let text = "";
    if (live) text = `Following: ${plural(found.length, "record")} so far`;
    else if (searches) text = done ? `Read ${count(done.offsets)} of ${count(done.of)} offsets${speed}; ${plural(found.length, "record")} found` : "Searching …";
    else if (done) text = `${plural(found.length, "record")}, the newest first${done.ms > 300 ? `; ${count(done.offsets)} of ${count(done.of)} offsets read in ${duration(done.ms / 1000)}${speed}` : ""}`;
    return h("div.progress", null,
      h("div.track", { class: searches && !live ? "track runs" : "track" }, h("span", { style: { width: `${searches && !live ? part : 0}%` } })),
      h("p.quiet", { role: "status" }, text, state.trouble && h("span.bad", null, ` ${state.trouble}`)),
      searches && !live && h("button.quiet", { type: "button", onclick: stop }, "Stop"),
      letters.length > state.chosen.size && letters.length > 1 && !page.session?.read_only && h("button.quiet", { type: "button", onclick: all }, `Choose all ${plural(letters.length, "dead letter")}`),
      state.chosen.size > 0 && h("button", { type: "button", onclick: () => panel.redrive([...state.chosen]) }, `Send ${plural(state.chosen.size, "dead letter")} back`));
  };

  const cell = (part, none) => (part ? h("span", { class: `data ${part.format}` }, part.text || h("em", null, "empty")) : h("em", null, none));
  const row = (record) => {
    const choose = (event) => {
      if (event.target.checked) state.chosen.add(id(record));
      else state.chosen.delete(id(record));
      page.update();
    };
    return h("tr", { "data-key": id(record), class: id(record) === state.open ? "chosen" : null },
      h("td", null, record.is_letter && h("input", { type: "checkbox", "aria-label": `Choose the dead letter ${id(record)}`, checked: state.chosen.has(id(record)), onchange: choose }),
        h("button.row", { type: "button", onclick: () => show(record), title: iso(record.timestamp) }, time(record.timestamp))),
      h("td.number.wide", null, id(record)),
      h("td", null, cell(record.key, "no key")),
      h("td", null, record.kind && h("span.tag", null, record.kind), cell(record.value, "deletion")));
  };
  const more = () => {
    remember({ limit: Math.min(5000, Number(page.query.get("limit") ?? PAGE) * 4) });
    search();
  };
  const view = () => {
    const { found, searches, done } = state;
    const limit = Number(page.query.get("limit") ?? PAGE);
    const nothing = !searches && done && found.length === 0;
    return [form(), progress(),
      h("div.split", { class: state.open || panel.isOpen() ? "split open" : "split" },
        h("div.list", null,
          h("table.rows.records", null,
            h("colgroup", null, [["9.5rem"], ["7rem", "wide"], ["22%"], ["auto"]].map(([width, kind]) => h("col", { class: kind, style: { width } }))),
            h("thead", null, h("tr", null, h("th", { scope: "col" }, "Time"), h("th.number.wide", { scope: "col" }, "Place"), h("th", { scope: "col" }, "Key"), h("th", { scope: "col" }, "Value"))),
            h("tbody", null, found.map(row))),
          nothing && h("p.empty", null, page.query.get("find") || page.query.get("since") ? "No record is like this." : "The topic has no records."),
          !searches && !state.live && found.length >= limit && limit < 5000 && h("button", { type: "button", onclick: more }, "Show more")),
        panel.view())];
  };
  search();
  if (state.open) panel.open(...state.open.split(":"));
  return Object.assign(view, { actions });
}

function partitions(page, name, state) {
  const list = table(page, {
    label: "Partitions",
    id: (one) => String(one.partition),
    columns: [
      { name: "Partition", by: (one) => one.partition, of: (one) => String(one.partition), width: "7rem" },
      { name: "Leader", by: (one) => one.leader, of: (one) => (one.leader === null ? h("span.tag.bad", null, "none") : `broker ${one.leader}`), width: "9rem" },
      { name: "Replicas", of: (one) => one.replicas.map((node) => h("span", { class: one.in_sync.includes(node) ? "tag" : "tag warn", title: one.in_sync.includes(node) ? "in sync" : "not in sync" }, String(node))) },
      { name: "First offset", kind: "number wide", by: (one) => Number(one.begin), of: (one) => count(one.begin) },
      { name: "End", kind: "number", by: (one) => Number(one.end), of: (one) => count(one.end) },
    ],
  });
  return () => (state.topic ? list.view(state.topic.partitions) : h("p.quiet", null, "Asking the cluster …"));
}

function readersTab(page, name) {
  let found = null;
  page.every(5000, async () => {
    found = readers((await get("/api/groups", {}, page.signal)).groups).get(name) ?? [];
  });
  const list = table(page, {
    label: "Groups that read the topic",
    id: (group) => group.id,
    by: 1,
    down: true,
    empty: "No group has committed an offset of this topic.",
    columns: [
      { name: "Group", by: (group) => group.id, of: (group) => h("a.row", { href: path("groups", group.id) }, group.id) },
      { name: "To read", kind: "number", by: (group) => group.records, of: toRead },
      { name: "Oldest waits", kind: "number", by: (group) => group.seconds, of: (group) => duration(group.seconds) },
    ],
  });
  return () => (found ? list.view(found) : h("p.quiet", null, "Asking the cluster …"));
}

/** A value as people say it, such as 7 d. */
function inWords({ name, value }) {
  const number = Number(value);
  if (!(number > 0) || number > Number.MAX_SAFE_INTEGER) return "";
  if (name.endsWith(".ms") && number >= 1000) return `, ${duration(number / 1000)}`;
  return name.endsWith(".bytes") && number >= 1000 ? `, ${size(number)}` : "";
}

function settings(page, name) {
  const state = { configs: null, all: true, edits: null };
  page.every(15000, async () => {
    state.configs = (await get(path("api", "topics", name, "configs"), {}, page.signal)).configs;
  });
  const edit = (config) => {
    state.edits = config;
    page.update();
  };
  const set = async (value) => {
    try {
      state.configs = (await post(path("api", "topics", name, "configs"), { [state.edits.name]: value })).configs;
      edit(null);
    } catch (error) {
      edit({ ...state.edits, why: error.message });
    }
  };
  const dialog = ({ name: config, value, otherwise, why }) => h("dialog", { "aria-labelledby": "config", onclose: () => edit(null) },
    h("form", { onsubmit: (event) => { event.preventDefault(); set(new FormData(event.target).get("value")); } },
      h("h2", { id: "config" }, config),
      h("label", null, "Value", h("input", { name: "value", value: value ?? "", autofocus: true })),
      h("p.quiet", null, otherwise === null ? "Nothing else is set." : `Without it: ${otherwise}`),
      h("p.bad", { role: "alert" }, why),
      h("div.buttons", null, h("button.primary", null, "Set it"), h("button", { type: "button", onclick: () => set(null) }, "As everywhere else"), h("button", { type: "button", onclick: () => edit(null) }, "Cancel"))));
  const list = table(page, {
    label: "Settings",
    id: (config) => config.name,
    empty: "Nothing differs from the defaults.",
    columns: [
      // Those that differ from the defaults come first.
      { name: "Setting", by: (config) => `${config.is_default ? 1 : 0} ${config.name}`, of: (config) => (page.session?.read_only ? config.name : h("button.row", { type: "button", onclick: () => edit(config) }, config.name)) },
      { name: "Value", of: (config) => (config.is_secret ? h("em", null, "secret") : [!config.is_default && h("span.tag.warn", null, "differs"), config.value || h("em", null, "empty"), h("span.quiet", null, inWords(config))]) },
      { name: "Set by", kind: "wide", of: (config) => (config.set_by === "nobody" ? h("span.quiet", null, "default") : config.set_by) },
      { name: "Otherwise", kind: "wide", of: (config) => h("span.quiet", null, config.is_default ? "" : config.otherwise) },
    ],
  });
  const toggle = (event) => {
    state.all = !event.target.checked;
    page.update();
  };
  const end = deletion(page, { what: "topic", name, act: () => remove(path("api", "topics", name)), then: () => page.go("/topics") });
  return () => (state.configs ? [
    h("div.tools", null, h("label.check", null, h("input", { type: "checkbox", checked: !state.all, onchange: toggle }), "Only those that differ from the defaults"),
      !page.session?.read_only && h("button.quiet", { type: "button", onclick: end.open }, "Delete the topic")),
    end.view(),
    list.view(state.configs.filter((config) => state.all || !config.is_default)),
    state.edits && dialog(state.edits),
  ] : h("p.quiet", null, "Asking the cluster …"));
}
