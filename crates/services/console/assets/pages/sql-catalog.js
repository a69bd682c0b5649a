// The SQL catalog: its data, its tree, and the examples that are derived from it.

import { get, lines } from "../lib/api.js";
import { h } from "../lib/dom.js";
import { count } from "../lib/format.js";
import { clippedName } from "../lib/names.js";
import { mayWriteTopics } from "../lib/permissions.js";
import { button, card, checkbox, emptyState, icon, loading, searchBox } from "../lib/ui.js";
import { isNumericType, quoteName, sourceName } from "./sql-language.js";

const KINDS = [
  { kind: "stream", title: "Streams", icon: "Waves" },
  { kind: "table", title: "Tables", icon: "Table2" },
  { kind: "view", title: "Materialized views", icon: "Eye" },
  { kind: "plain_view", title: "Views", icon: "Eye" },
  { kind: "topic", title: "Topics", icon: "Layers" },
];
const SHOWN_PER_KIND_MAX = 100;
/** How many sources are tried for the examples. A topic without records has no columns. */
const EXAMPLE_CANDIDATES_MAX = 8;
const POLL_MS = 30_000;

const sourceKey = ({ kind, name }) => `${kind} ${name}`;
/** The examples follow records and use their timestamps, which a plain view does not have. */
const hasRecords = ({ kind }) => kind !== "plain_view";
const previewStatement = (source) => `SELECT * FROM ${sourceName(source)} LIMIT 100;`;

/** Loads the catalog, and on demand its columns and functions. */
export function createCatalog(page) {
  const state = { data: null, showsInternal: false, functions: null, example: undefined };
  /** The promise and, once it has resolved, the result of `describe` for each source. */
  const descriptions = new Map();
  let queue = Promise.resolve();
  /** Returns the rows of a statement. Runs one at a time, because the server limits the concurrent statements of a user. */
  const list = (statement) => (queue = queue.then(async () => {
    const result = { rows: [], errorMessage: null };
    const onLine = (line) => (line.row ? result.rows.push(line.row) : (result.errorMessage ??= line.error_message));
    await lines("/api/sql", { statement }, onLine, page.signal).catch((error) => (result.errorMessage = error.message));
    return result;
  }));
  const sources = () => state.data?.sources.filter((source) => state.showsInternal || !source.is_internal) ?? [];
  /** Resolves to `{columns, errorMessage}`. */
  const describe = (source) => {
    if (!descriptions.has(sourceKey(source))) {
      const entry = {};
      entry.promise = list(`DESCRIBE ${sourceName(source)}`).then(({ rows, errorMessage }) => {
        // The columns of a plain view have no role.
        const columns = rows.map(([name, type, role = ""]) => ({ name, type, isKey: role.endsWith("key") }));
        entry.result = { columns, errorMessage };
        page.update();
        return entry.result;
      });
      descriptions.set(sourceKey(source), entry);
    }
    return descriptions.get(sourceKey(source)).promise;
  };
  const findExample = async () => {
    for (const source of sources().filter(hasRecords).slice(0, EXAMPLE_CANDIDATES_MAX)) {
      const { columns } = await describe(source);
      if (columns.length) return { source, columns };
    }
    return null;
  };
  const load = async () => {
    state.data = await get("/api/sql/catalog", {}, page.signal);
    if (state.example) return;
    findExample().then((example) => {
      state.example ||= example;
      page.update();
    });
  };
  page.every(POLL_MS, load);
  return {
    state,
    sources,
    describe,
    description: (source) => descriptions.get(sourceKey(source))?.result,
    forget: (source) => descriptions.delete(sourceKey(source)),
    async functions() {
      const { rows, errorMessage } = await (state.functions ??= list("SHOW FUNCTIONS"));
      if (errorMessage) state.functions = null;
      return rows;
    },
    /** Loads everything again, after a statement has changed the catalog. */
    reload() {
      descriptions.clear();
      state.example = undefined;
      page.attempt(load);
    },
  };
}

/** Creates the view of the catalog tree. `onInsert` gets a name, and `onRun` gets a statement. */
export function catalogTree(page, catalog, { onInsert, onRun }) {
  const expanded = new Set();
  let filter = "";
  const toggle = async (source) => {
    if (catalog.description(source)?.errorMessage) catalog.forget(source);
    const wasExpanded = expanded.delete(sourceKey(source));
    if (!wasExpanded) expanded.add(sourceKey(source));
    page.update();
    if (wasExpanded) return;
    const { columns } = await catalog.describe(source);
    if (columns.length && hasRecords(source)) catalog.state.example = { source, columns };
    page.update();
  };
  const node = (source, iconName) => {
    const isExpanded = expanded.has(sourceKey(source));
    const action = (verb, name, onclick) => button(`${verb} ${source.name}`, { kind: "ghost", icon: name, iconOnly: true, small: true, onclick });
    const title = source.topic ? `${source.name}: topic ${source.topic}, format ${source.format}` : source.name;
    return h("li", { "data-key": source.name },
      h("div.node", null,
        h("button.entry", { type: "button", title, "aria-expanded": String(isExpanded), onclick: () => toggle(source) },
          icon(isExpanded ? "ChevronDown" : "ChevronRight"), icon(iconName), clippedName(source.name, title)),
        action("Insert", "Plus", () => onInsert(sourceName(source))),
        action("Preview", "Play", () => onRun(previewStatement(source)))),
      isExpanded && columnList(catalog, source, onInsert));
  };
  const group = ({ kind, title, icon: iconName }, matching) => {
    const sources = matching.filter((source) => source.kind === kind);
    const hiddenCount = sources.length - SHOWN_PER_KIND_MAX;
    return sources.length > 0 && h("div", { "data-key": kind },
      h("h3", null, `${title} (${count(sources.length)})`),
      h("ul", null, sources.slice(0, SHOWN_PER_KIND_MAX).map((source) => node(source, iconName))),
      hiddenCount > 0 && h("p.muted", null, `Use the filter to find ${count(hiddenCount)} more.`));
  };
  const onFilter = (event) => {
    filter = event.target.value;
    page.update();
  };
  const onShowInternal = (event) => {
    catalog.state.showsInternal = event.target.checked;
    page.update();
  };
  return () => {
    if (!catalog.state.data) return loading(page);
    const matching = catalog.sources().filter(({ name }) => name.toLowerCase().includes(filter.trim().toLowerCase()));
    const empty = filter ? { icon: "Search", title: "No name matches" } : { title: "Nothing to query", text: "No topic is visible to you." };
    return [
      searchBox("Filter the catalog", { value: filter, oninput: onFilter }),
      h("div.entries.tree", null, matching.length ? KINDS.map((kind) => group(kind, matching)) : emptyState(empty)),
      checkbox("Show internal topics", { checked: catalog.state.showsInternal, onchange: onShowInternal }),
    ];
  };
}

function columnList(catalog, source, onInsert) {
  const description = catalog.description(source);
  if (!description) catalog.describe(source);
  if (!description || description.errorMessage) return h("p.columns.muted", null, description?.errorMessage ?? "Loading …");
  const column = ({ name, type, isKey }) => h("li", null,
    h("button.entry.column", { type: "button", title: `Insert ${name} (${type}${isKey ? ", key" : ""})`, onclick: () => onInsert(quoteName(name)) },
      h("span", null, name), isKey && icon("KeyRound"), " ", h("span.type", null, type)));
  return h("ul.columns", null, description.columns.map(column));
}

/** Returns statements that work on a source, as `{title, text, isChange?}`. */
function examples({ source, columns }, canCreate) {
  const from = sourceName(source);
  const find = (test) => columns.find((column) => !column.isKey && !/(^|_)ID$/i.test(column.name) && test(column.type));
  const [label, number] = [find((type) => type === "STRING"), find(isNumericType)].map((column) => column && quoteName(column.name));
  const counts = `SELECT ${label}, COUNT(*) AS records\nFROM ${from}\nGROUP BY ${label}`;
  // The view's topic and consumer group are named after it, so a prefix ACL for the source's topic also covers them.
  const view = quoteName(`${source.topic ?? source.name}_counts`);
  const perMinute = `SELECT date_trunc('minute', to_timestamp(ROWTIME / 1000)) AS period_start, COUNT(*) AS records\nFROM ${from}`;
  return [
    { title: "Preview rows", text: previewStatement(source) },
    { title: "Follow new rows live", text: `SELECT * FROM ${from} EMIT CHANGES;` },
    label && { title: "Find the most frequent values", text: `${counts}\nORDER BY records DESC\nLIMIT 10;` },
    number && { title: "Summarize a number", text: `SELECT MIN(${number}) AS lowest, AVG(${number}) AS mean, MAX(${number}) AS highest\nFROM ${from};` },
    { title: "Count rows per minute", text: `${perMinute}\nGROUP BY 1\nORDER BY 1 DESC\nLIMIT 60;` },
    label && canCreate && { title: "Keep counts up to date in a view", text: `CREATE MATERIALIZED VIEW ${view} AS\n${counts};`, isChange: true },
  ].filter(Boolean);
}

/** Renders the examples. A click runs a query with `onRun`, but only passes a change to `onAppend`. */
export function examplesCard(page, catalog, { onRun, onAppend }) {
  const { example, data } = catalog.state;
  if (example === undefined) return card({ title: "Examples" }, loading(page));
  if (!example) {
    const text = "Examples need a topic that has records and that you may read. Expand one in the catalog.";
    return card({ title: "Examples" }, emptyState({ icon: "BookOpen", title: "No examples yet", text }));
  }
  const item = ({ title, text, isChange }) => h("li", null,
    h("button.statement", { type: "button", onclick: () => (isChange ? onAppend : onRun)(text) }, title, " ", h("code", null, text)));
  const subtitle = `For the ${example.source.kind} ${example.source.name}. Expand another entry of the catalog to see its examples.`;
  const canCreate = data.has_server && mayWriteTopics(page);
  return card({ title: "Examples", subtitle }, h("ul.examples", null, examples(example, canCreate).map(item)));
}
