// Records tab of the topic page: search, live tail and download.

import { buildUrl, lines, path } from "../lib/api.js";
import { h } from "../lib/dom.js";
import { count, duration, iso, plural, size, time } from "../lib/format.js";
import { recordPanel } from "./record.js";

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

export function records(page, name) {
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
