// Records tab of the topic page: search, live tail and download.

import { buildUrl, lines, path } from "../lib/api.js";
import { withPrefix } from "../lib/cluster.js";
import { highlight, unescapeJson } from "../lib/code.js";
import { h } from "../lib/dom.js";
import { TIME_ZONE, UNKNOWN, count, duration, iso, plural, size, time } from "../lib/format.js";
import { clippedName } from "../lib/names.js";
import { isReadDenied, mayChangeTopic, mayWriteTopics } from "../lib/permissions.js";
import { badge, button, callout, card, emptyState, field, loading, searchBox, select } from "../lib/ui.js";
import { openProduceDialog, openRedriveDialog } from "./produce.js";
import { chosenColumns, columnHeading, openColumnsDialog } from "./record-columns.js";
import { JSON_FORMATS, recordPanel } from "./record.js";

const TIME_RANGES = [["", "Any time"], ["300", "Last 5 minutes"], ["3600", "Last hour"], ["86400", "Last day"], ["604800", "Last 7 days"], ["between", "Between …"]];
const SEARCH_MODES = [["text", "Anywhere"], ["key", "Key equals"], ["value", "Value contains"], ["header", "Header contains"], ["where", "Expression"]];
/** Recognizes a filter expression by how it starts: `key = 77`, `not (value.price > 10)`. */
const EXPRESSION = /^[\s(]*(not\b)?[\s(]*(key|value|header|partition|offset|timestamp|size|anywhere)\b[^\s=<>!]*\s*(=|!=|<|>|contains\b|matches\b)/;
const HINTS = {
  text: "Text in keys, values or headers, or key = 77",
  key: "Exact key",
  value: "Text in the value",
  header: "Text in a header, or name=value",
  where: "value.price > 10 and key contains 'abc'",
};
const PAGE_SIZE = 50;
const LIVE_MAX = 500;
const RESULTS_MAX = 5000;
/** Longer lists are not highlighted, so that they stay fast. */
const HIGHLIGHTED_ROWS = 200;
const CHARACTER_REM = 0.55;
const CELL_PADDING_REM = 2.5;
const FIELD_REM_MAX = 20;
/** The room for the partition, the offset, the size and the start of the value. */
const OTHER_COLUMNS_REM = 34;

const looksLikeExpression = (query) =>
  (query.get("in") ?? "text") === "text" && EXPRESSION.test(query.get("find") ?? "");

/** Converts the page's URL parameters to the API's search parameters. */
function searchParameters(query) {
  const kind = query.get("in") ?? "text";
  const text = query.get("find") ?? "";
  const quoted = (item) => `'${item.replaceAll("'", "''")}'`;
  const parameters = { partition: query.get("partition"), limit: query.get("limit") ?? PAGE_SIZE };
  if (text && kind === "value") parameters.where = `value contains ${quoted(text)}`;
  else if (text) parameters[looksLikeExpression(query) ? "find" : kind] = text;
  const since = query.get("since");
  if (since === "between") Object.assign(parameters, { from: query.get("after"), to: query.get("before") });
  else if (since) parameters.from = Date.now() - Number(since) * 1000;
  return parameters;
}

/** Formats a timestamp in local time for a datetime-local input. */
const toDateTimeInput = (millis) => (millis ? new Date(millis - new Date(Number(millis)).getTimezoneOffset() * 60000).toISOString().slice(0, 19) : "");
const newestFirst = (a, b) => b.timestamp - a.timestamp || b.partition - a.partition || b.offset - a.offset;

const idOf = (record) => `${record.partition}:${record.offset}`;
const limitOf = (page) => Number(page.query.get("limit") ?? PAGE_SIZE);
const isPageFull = (page, { results }) => results.length >= limitOf(page);
const setQuery = (page, changes) => page.setQuery({ ...Object.fromEntries(page.query), ...changes });

/** Runs the search that the page's URL describes, and holds its results. `controller` is null unless it is running. */
function createSearch(page, name) {
  const search = { results: [], progress: null, errorMessage: null, controller: null, isLive: false, isStopped: false };
  const onLine = (line) => {
    if (line.record) {
      const index = search.results.findIndex((item) => newestFirst(line.record, item) < 0);
      search.results.splice(index < 0 ? search.results.length : index, 0, line.record);
      if (search.results.length > (search.isLive ? LIVE_MAX : limitOf(page))) search.results.pop();
    }
    search.progress = line.progress ?? line.end ?? search.progress;
    search.errorMessage = line.following ? null : line.error_message ?? search.errorMessage;
    page.update();
  };
  search.start = async () => {
    search.controller?.abort();
    const controller = new AbortController();
    Object.assign(search, { results: [], progress: null, errorMessage: null, controller, isStopped: false });
    page.update();
    const parameters = { ...searchParameters(page.query), follow: search.isLive, column: chosenColumns(page) };
    try {
      await lines(path("api", "topics", name, "records"), parameters, onLine, AbortSignal.any([controller.signal, page.signal]));
    } catch (error) {
      if (error.name === "AbortError") return;
      search.errorMessage = error.message ?? "the connection was lost";
    }
    if (search.controller === controller) Object.assign(search, { controller: null, isLive: false });
    page.update();
  };
  search.stop = () => {
    search.controller?.abort();
    Object.assign(search, { controller: null, isLive: false, isStopped: true });
    page.update();
  };
  return search;
}

/** Returns the URL parameters for the contents of the search form. */
function formQuery(form) {
  const fields = Object.fromEntries(new FormData(form));
  // Store epoch milliseconds in the URL, so that it works in any time zone.
  for (const name of ["after", "before"]) fields[name] = fields[name] ? new Date(fields[name]).getTime() : null;
  return fields;
}

function searchForm(page, search) {
  const { query } = page;
  const apply = (form) => {
    setQuery(page, { ...formQuery(form), limit: null });
    search.start();
  };
  const submit = (event) => {
    event.preventDefault();
    apply(event.target);
  };
  const toggleLive = ({ currentTarget }) => {
    if (search.isLive) return search.stop();
    search.isLive = true;
    apply(currentTarget.form);
  };
  const mode = document.querySelector("#search [name=in]")?.value ?? query.get("in") ?? "text";
  const timeInput = (name, label) =>
    field(label, h("input", { name, type: "datetime-local", step: 1, value: toDateTimeInput(query.get(name)) }));
  return h("form.tools.record-search", { id: "search", role: "search", onsubmit: submit },
    select(SEARCH_MODES, { name: "in", "aria-label": "Search in", value: query.get("in") ?? "text", onchange: () => page.update() }),
    searchBox("Search text", { name: "find", placeholder: HINTS[mode], value: query.get("find") ?? "" }),
    select(TIME_RANGES, { name: "since", "aria-label": "Time range", value: query.get("since") ?? "", onchange: (event) => apply(event.target.form) }),
    h("input.narrow", { name: "partition", inputmode: "numeric", pattern: "[0-9]*", "aria-label": "Partition", placeholder: "Partition", value: query.get("partition") ?? "" }),
    button("Search", { kind: "primary", type: "submit" }),
    button(search.isLive ? "Stop live tail" : "Live tail",
      { icon: search.isLive ? "Pause" : "Play", "aria-pressed": String(search.isLive), onclick: toggleLive }),
    query.get("since") === "between" && h("div.time-range", { "data-key": "between" },
      timeInput("after", `From (${TIME_ZONE})`), timeInput("before", `To (${TIME_ZONE})`)));
}

function statusText({ results, progress, controller, isLive, isStopped }, mayHaveMore) {
  const found = plural(results.length, "record");
  if (isLive) return [h("span.live", { "aria-hidden": "true" }), `Live tail: ${found} so far`];
  if (isStopped) return `Stopped after ${found}`;
  if (!progress) return controller ? "Searching …" : "";
  const speed = progress.ms > 300 ? `, ${size((progress.bytes * 1000) / progress.ms)}/s` : "";
  const scanned = `${count(progress.offsets)} of ${count(progress.total_offsets)} offsets`;
  if (controller) return `Scanned ${scanned}${speed}; ${found} found`;
  const more = mayHaveMore ? "; there may be more" : "";
  return `${found}, newest first${more}${speed && `; ${scanned} scanned in ${duration(progress.ms / 1000)}${speed}`}`;
}

function progressBar({ progress, controller, isLive }) {
  const percent = controller && !isLive && progress?.total_offsets > 0 ? Math.min(100, (progress.offsets / progress.total_offsets) * 100) : 0;
  return h("div.track", null, h("span", { style: { width: `${percent}%` } }));
}

function emptyResults(page, { controller, isLive, errorMessage, isStopped }) {
  if (isLive) return emptyState({ icon: "Activity", title: "Waiting for new records", text: "Matching records appear here as they are produced." });
  if (controller) return loading(page);
  if (errorMessage || isStopped) return emptyState({ icon: "Search", title: "No results" });
  if (["find", "since", "partition"].some((name) => page.query.get(name))) {
    const text = looksLikeExpression(page.query)
      ? "If this is an expression, search in Expression to check its syntax."
      : "Try other text, a longer time range or all partitions.";
    return emptyState({ icon: "Search", title: "No matching records", text });
  }
  return emptyState({ title: "The topic has no records", text: "Start the live tail to see records as they arrive." });
}

/** `selection` is the set of IDs of the selected dead letters, or null if they cannot be redriven. */
function resultTable(page, results, selection, show) {
  const isHighlighted = results.length <= HIGHLIGHTED_ROWS;
  const cell = (part, nullLabel) => {
    if (!part?.text) return h("em", null, part ? "empty" : nullLabel);
    if (!JSON_FORMATS.includes(part.format)) return h("span.data", null, part.text);
    const text = unescapeJson(part.text);
    return h("span.data", null, isHighlighted ? highlight(text.slice(0, 200)) : text);
  };
  const fields = chosenColumns(page);
  const fieldCell = (text) =>
    h("td", { title: text }, h(text === null ? "span.muted" : "span.data", null, text ?? UNKNOWN));
  const row = (record) => {
    const id = idOf(record);
    const toggle = () => {
      if (!selection.delete(id)) selection.add(id);
      page.update();
    };
    // The time is the row's button for the keyboard. Its click reaches this handler too.
    const onClick = (event) => {
      if (event.target.matches("button") || (!event.target.matches("input") && getSelection().isCollapsed)) show(record);
    };
    return h("tr", { "data-key": id, class: id === page.query.get("open") && "selected", onclick: onClick },
      h("td", null,
        selection && record.is_dead_letter && h("input", { type: "checkbox", "aria-label": `Select dead letter ${id}`, checked: selection.has(id), onchange: toggle }),
        h("button.row", { type: "button", title: iso(record.timestamp) }, time(record.timestamp))),
      h("td.number.wide", null, String(record.partition)),
      h("td.number.wide", null, count(record.offset)),
      h("td.key", null, cell(record.key, "no key")),
      record.columns?.map(fieldCell),
      h("td", null,
        record.is_redriven && [badge("redriven", "good"), " "],
        record.kind && [badge(record.kind, "info"), " "],
        cell(record.value, "tombstone")),
      h("td.number.wide.muted", null, size(record.bytes)));
  };
  const hasDates = results.some((record) => time(record.timestamp).includes(" "));
  const timeWidth = (hasDates ? 16.5 : 9.5) + (selection && results.some((record) => record.is_dead_letter) ? 1.5 : 0);
  // Short keys leave more room for the values.
  const longestKey = Math.max(...results.map((record) => record.key?.text?.length ?? 0));
  const keyWidth = Math.min(page.query.get("open") ? 11 : 16, textWidth(Math.max(8, longestKey)));
  const fieldWidths = fields.map((name, index) => fieldWidth(name, results.map((record) => record.columns[index])));

  const heading = (title, kind, rem) =>
    h("th", { scope: "col", class: kind, style: { width: rem ? `${rem}rem` : "auto" } }, title);
  const table = h("table.rows.records", null,
    h("thead", null, h("tr", null,
      heading("Time", "", timeWidth),
      heading("Partition", "number wide", 6),
      heading("Offset", "number wide", 8),
      heading("Key", "key", keyWidth),
      fields.map((name, index) => heading(clippedName(columnHeading(name), name), "", fieldWidths[index])),
      heading("Value", "", null),
      heading("Size", "number wide", 6.5))),
    h("tbody", null, results.map(row)));
  if (!fields.length) return table;

  // The table scrolls sideways rather than squeezing out the value.
  const minWidth = fieldWidths.reduce((sum, width) => sum + width, timeWidth + keyWidth + OTHER_COLUMNS_REM);
  table.style.minWidth = `${minWidth}rem`;
  return h("div.record-rows", { tabindex: 0, role: "region", "aria-label": "Records" }, table);
}

/** Returns the width in rem of the column for the field `name`, whose cells have `texts`. */
function fieldWidth(name, texts) {
  const longest = Math.max(columnHeading(name).length, ...texts.map((text) => text?.length ?? 0));
  return Math.min(FIELD_REM_MAX, textWidth(longest));
}

/** Returns the width in rem of a cell that shows this many `characters` of data. */
const textWidth = (characters) => CELL_PADDING_REM + characters * CHARACTER_REM;

function deadLetterActions(page, name, results, selection, onRedriven) {
  const ids = results.filter((record) => record.is_dead_letter && !record.is_redriven).map(idOf);
  const selectAll = () => {
    ids.forEach((id) => selection.add(id));
    page.update();
  };
  // A search may have hidden rows that were selected before it.
  const selected = results.filter((record) => selection.has(idOf(record)));
  const redrive = () => openRedriveDialog(page, name, selected, onRedriven);
  return [
    ids.length > 1 && ids.some((id) => !selection.has(id)) && button(`Select all ${plural(ids.length, "dead letter")}`, { icon: "Check", small: true, onclick: selectAll }),
    selected.length > 0 && button(`Redrive ${plural(selected.length, "dead letter")}`,
      { kind: "primary", icon: "Undo2", small: true, onclick: redrive }),
  ];
}

export function records(page, name, state) {
  const search = createSearch(page, name);
  const selection = new Set();
  const show = (record) => {
    setQuery(page, { open: record && idOf(record) });
    if (record) panel.open(record.partition, record.offset);
    page.update();
  };
  const onProduced = () => search.isLive || search.start();
  const onRedriven = (redriven) => {
    const ids = new Set(redriven.map(idOf));
    for (const id of ids) selection.delete(id);
    for (const record of search.results) record.is_redriven ||= ids.has(idOf(record));
  };
  const canWrite = () => !state.mirror && mayChangeTopic(page, name, "WRITE");
  // A dead letter is written to its source topic, and not to this one.
  const canRedrive = () => !state.mirror && mayWriteTopics(page);
  const panel = recordPanel(page, name, { canWrite, canRedrive, onClose: () => show(null), onProduced, onRedriven });
  const downloadUrl = (as) =>
    buildUrl(path("api", "topics", name, "download"), { ...searchParameters(page.query), limit: null, as });
  const download = (as, label) => button(label, {
    icon: "Download", small: true, download: true, title: "Download all records that match the search",
    href: downloadUrl(as),
    onclick: (event) => {
      const form = document.querySelector("#search");
      if (!form.reportValidity()) return event.preventDefault();
      // The file must match the form, also if the user has not submitted it.
      const isChanged = ([key, value]) => String(value ?? "") !== (page.query.get(key) ?? (key === "in" ? "text" : ""));
      if (Object.entries(formQuery(form)).some(isChanged)) form.requestSubmit();
      event.currentTarget.href = withPrefix(downloadUrl(as));
    },
  });
  const showMore = () => {
    setQuery(page, { limit: Math.min(RESULTS_MAX, limitOf(page) * 4) });
    search.start();
  };
  const showColumns = (columns) => {
    setQuery(page, { columns });
    search.start();
  };
  const chooseColumns = () => openColumnsDialog(page, name, search.results, showColumns);
  const isRedrivable = () => search.results.some((record) => record.is_dead_letter) && canRedrive();
  const produce = () => openProduceDialog(page, name, { onProduced });
  const produceButton = () => canWrite()
    && button("Produce record", { icon: "Send", small: true, "data-key": "produce", onclick: produce });
  const toolbar = () => h("div.card-header", null,
    h("div.tools", null, h("p.muted", { role: "status" }, statusText(search, isPageFull(page, search))),
      search.controller && search.progress && !search.isLive && button("Stop", { icon: "Square", small: true, onclick: search.stop })),
    h("div.actions", null,
      isRedrivable() && deadLetterActions(page, name, search.results, selection, onRedriven),
      button("Columns", { icon: "Columns3", small: true, "data-key": "columns", onclick: chooseColumns }),
      download("jsonl", "JSON lines"),
      download("csv", "CSV"),
      produceButton()));
  state.onTrimmed = onProduced;
  search.start();
  if (page.query.get("open")) panel.open(...page.query.get("open").split(":"));
  return () => {
    const { results, controller, errorMessage } = search;
    if (isReadDenied(page, name)) {
      const title = "You are not allowed to read this topic";
      const text = "Ask an administrator for READ on the topic.";
      return card({}, emptyState({ icon: "Lock", title, text, action: produceButton() }));
    }

    const isOpen = Boolean(page.query.get("open"));
    const hasMore = !controller && !search.isStopped && isPageFull(page, search) && limitOf(page) < RESULTS_MAX;
    return [
      searchForm(page, search),
      errorMessage && callout("bad", errorMessage),
      h("div", { class: isOpen ? "split open" : "split", "data-key": "results" },
        h("div.card.record-list", null, toolbar(), progressBar(search),
          results.length
            ? resultTable(page, results, isRedrivable() ? selection : null, show)
            : emptyResults(page, search),
          hasMore && h("div.more", null, button("Show more", { icon: "ChevronDown", onclick: showMore }))),
        isOpen && panel.view()),
    ];
  };
}
