// The persistent queries of the SQL server: their list, their details, and the actions on them.

import { buildUrl, get, lines, path } from "../lib/api.js";
import { openDialog } from "../lib/dialog.js";
import { h } from "../lib/dom.js";
import { count, duration, formatLag, plural } from "../lib/format.js";
import { lagAge } from "../lib/lag.js";
import { wrappedName } from "../lib/names.js";
import { badge, button, callout, card, details, emptyState, grid, loading, pageHeader, simpleTable, stats } from "../lib/ui.js";
import { previewDrop } from "./sql-drop.js";
import { quoteName } from "./sql-language.js";

const POLL_MS = 3000;
/** The number of queries whose lag is measured on each poll. The others show their last sample, with its time. */
const MEASURED_QUERIES_MAX = 20;
const STATES = { RUNNING: ["Running", "good"], PAUSED: ["Paused", "warn"], ERROR: ["Failed", "bad"] };

/** The reasons for which a query skips a record. `isDeadLetter` is set if the record goes to the dead-letter topic. */
const REASONS = {
  unreadable: { name: "Unreadable", text: "The record is malformed, or a value does not fit its column.", isDeadLetter: true },
  late: { name: "Late", text: "The record arrived after the grace period of a window.", isDeadLetter: true },
  null_key: { name: "Null key", text: "A table key, group key or join key is NULL." },
  invalid_timestamp: { name: "Invalid timestamp", text: "The TIMESTAMP column of a result is NULL or negative." },
  failed_expression: { name: "Failed expression", text: "An expression failed and produced NULL. The row was kept." },
};

const ACTIONS = {
  Pause: {
    icon: "Pause",
    done: "paused",
    effect: ({ sink }) => `The query will stop updating ${sink.name}. It keeps its state and offsets, and its lag grows until you resume it.`,
  },
  Resume: { icon: "Play", done: "resumed", effect: ({ sink }) => `The query will continue from its committed offsets, and update ${sink.name} again.` },
  Terminate: {
    icon: "Trash2",
    done: "terminated",
    danger: true,
    effect: ({ sink, group }) => `The query will stop permanently. Its state, its consumer group ${group}, its internal topics and its `
      + `dead-letter topic will be deleted. ${sink.name} and its topic are kept, but this query will no longer update them.`,
  },
};

const queryUrl = ({ id }) => buildUrl("/sql/queries", { query: id });
const stateBadge = ({ state }) => badge(...(STATES[state] ?? [state]));
const sourceLink = ({ name, topic }) =>
  (topic ? h("a", { href: path("topics", topic), title: `Topic ${topic}` }, wrappedName(name)) : name);
const sourceLinks = ({ sources }) => sources.map((source, index) => [index > 0 && ", ", sourceLink(source)]);
/** A failed expression is not counted, because its row is kept. */
const droppedCount = ({ skipped }) => Object.entries(skipped).reduce((sum, [reason, n]) => (reason === "failed_expression" ? sum : sum + n), 0);

/** Resolves to `groups` from `/api/groups`, with the current lag instead of the sampled one for those of `queries`. */
export function withCurrentLag(page, groups, queries) {
  const measured = new Set(queries.slice(0, MEASURED_QUERIES_MAX).map(({ group }) => group));
  const measure = async (group) => {
    // A group is listed without a lag if the user may not describe it.
    if (!group.lag || !measured.has(group.id)) return group;
    try {
      const { lag } = await get(path("api", "groups", group.id), {}, page.signal);
      // Only a sample is labeled with its time.
      return { ...group, lag: { ...lag, at_ms: null } };
    } catch (error) {
      if (error.name === "AbortError") throw error;
      return group;
    }
  };
  return Promise.all(groups.map(measure));
}

/** Creates the view of `/sql/queries`. `header` renders the top of the list. */
export function queriesView(page, header) {
  const state = { data: null, lags: new Map() };
  page.every(POLL_MS, async () => {
    state.data = await get("/api/sql/queries", {}, page.signal);
    page.update();
    if (!state.data.queries.length) return;
    const { groups } = await get("/api/groups", {}, page.signal);
    const selected = state.data.queries.filter(({ id }) => id === page.query.get("query"));
    const current = await withCurrentLag(page, groups, selected.length ? selected : state.data.queries);
    state.lags = new Map(current.map(({ id, lag }) => [id, lag]));
  });
  return () => {
    if (!state.data) return [header(), loading(page)];
    const id = page.query.get("query");
    const query = state.data.queries.find((candidate) => candidate.id === id);
    if (query) return queryDetails(page, query, state.lags.get(query.group), state.data.queries);
    return [header(), id && callout("info", `Query ${id} does not exist, or you may not see it.`), queryList(page, state)];
  };
}

function queryList(page, { data: { has_server: hasServer, queries }, lags }) {
  if (!hasServer) {
    const text = "Persistent queries run on a SQL server. Start a Thalweg node with --sql, or run thalweg sql-server and pass its URL to "
      + "the console with --sql-server. You can still query topics in the editor.";
    return card({}, emptyState({ icon: "Server", title: "This cluster has no SQL server", text }));
  }
  const text = "CREATE MATERIALIZED VIEW, CREATE STREAM … AS SELECT and CREATE TABLE … AS SELECT start a query that keeps running.";
  const hasTimeLag = queries.some(({ group }) => Number.isFinite(lags.get(group)?.seconds));
  const dropped = (query) => (droppedCount(query) ? h("a.warn", { href: queryUrl(query) }, count(droppedCount(query))) : "0");
  const failures = queries.filter(({ error }) => error).map((query) => callout("bad", h("a", { href: queryUrl(query) }, query.id), `: ${query.error}`));
  return [failures, simpleTable({
    label: "Running queries",
    rows: queries,
    id: (query) => query.id,
    columns: [
      { name: "Query", render: (query) => h("a.row", { href: queryUrl(query) }, query.id) },
      { name: "State", render: stateBadge },
      { name: "Sources", kind: "wide", render: sourceLinks },
      { name: "Sink", kind: "wide", render: (query) => sourceLink(query.sink) },
      { name: "Lag", kind: "number", render: (query) => lagCell(lags.get(query.group)) },
      hasTimeLag && { name: "Time lag", kind: "number wide", render: (query) => duration(lags.get(query.group)?.seconds) },
      { name: "Dropped", kind: "number wide", render: dropped },
      queries.some((query) => query.can_control)
        && { name: "Actions", kind: "row-actions wide", render: (query) => actionButtons(page, query, queries, true) },
    ].filter(Boolean),
    empty: card({}, emptyState({ icon: "Activity", title: "No running queries", text, action: button("Open the editor", { href: "/sql" }) })),
  })];
}

const lagCell = (lag) => [formatLag(lag), lag && lagAge(lag) && h("div.muted", null, lagAge(lag))];

function queryDetails(page, query, lag, queries) {
  const lineage = button("Lineage", { icon: "Workflow", href: buildUrl("/lineage", { focus: `query:${query.id}` }) });
  const lagHint = lag ? `Unread records ${lagAge(lag) ?? ""}` : "No committed offsets, or no access to the group";
  return [
    pageHeader({
      title: query.id,
      parent: { label: "Running queries", href: "/sql/queries" },
      badges: stateBadge(query),
      actions: [lineage, actionButtons(page, query, queries, false)],
    }),
    query.error && callout("bad", query.error),
    stats([
      { label: "Lag", value: formatLag(lag), hint: lagHint },
      Number.isFinite(lag?.seconds) && { label: "Time lag", value: duration(lag.seconds), hint: "Oldest unread record" },
      { label: "Dropped", value: count(droppedCount(query)), hint: "Records since the query was created", tone: droppedCount(query) ? "warn" : null },
    ]),
    grid(
      card({ title: "Definition" }, h("pre", { tabindex: 0 }, query.statement.trim()), details([
        ["Sources", sourceLinks(query)],
        ["Sink", sourceLink(query.sink)],
        ["Consumer group", h("a", { href: path("groups", query.group) }, query.group)],
      ])),
      skippedCard(query)),
  ];
}

function skippedCard({ skipped, dead_letter_topic: topic }) {
  const rows = Object.entries(skipped).filter(([, n]) => n > 0).map(([reason, n]) => ({ name: reason, ...REASONS[reason], n }));
  const actions = rows.some((row) => row.isDeadLetter) && button("View dead letters", { icon: "Inbox", small: true, href: path("topics", topic) });
  return card({ title: "Dropped records and failed expressions", actions, flush: true }, simpleTable({
    label: "Dropped records by reason",
    rows,
    columns: [
      { name: "Reason", render: ({ name, text }) => [name, h("p.muted", null, text)] },
      { name: "Count", kind: "number", render: ({ n }) => count(n) },
    ],
    empty: emptyState({ icon: "CircleCheck", title: "The query has dropped no records" }),
  }));
}

function actionButtons(page, query, queries, small) {
  if (!query.can_control) return null;

  const action = (verb) => button(verb, {
    icon: ACTIONS[verb].icon, kind: ACTIONS[verb].danger && "danger", small, onclick: () => confirmAction(page, verb, query, queries),
  });
  const drop = () => button("Drop", { icon: "Trash2", kind: "danger", small, onclick: () => confirmDrop(page, query.sink.name) });
  return [action(query.state === "PAUSED" ? "Resume" : "Pause"), query.is_view ? drop() : action("Terminate")];
}

function confirmAction(page, verb, query, queries) {
  const { effect, done, danger } = ACTIONS[verb];
  const readers = queries.filter(({ sources }) => sources.some(({ name }) => name === query.sink.name)).map(({ id }) => id);
  openDialog(page, {
    title: `${verb} ${query.id}`,
    action: verb,
    danger,
    confirmName: danger ? query.id : undefined,
    review: () => [
      effect(query),
      readers.length > 0 && callout("info", `This affects ${plural(readers.length, "query", "queries")} reading ${query.sink.name}: ${readers.join(", ")}`),
    ],
    async submit() {
      await execute(`${verb} \`${query.id.replaceAll("`", "``")}\``);
      if (danger) page.setQuery({}, { replace: true });
      return `Query ${query.id} was ${done}.`;
    },
  });
}

function confirmDrop(page, name) {
  const statement = `DROP MATERIALIZED VIEW ${quoteName(name)}`;
  let isIrreplaceable = false;
  openDialog(page, {
    title: `Drop ${name}`,
    action: "Drop",
    danger: true,
    confirmName: name,
    async review() {
      const { dropped: [view], effect } = await previewDrop(statement);
      isIrreplaceable = Boolean(view?.topic && view.lostHistory);
      return effect;
    },
    async submit() {
      // The server requires these words to delete rows that it cannot compute again, which the dialog has shown.
      await execute(isIrreplaceable ? `${statement} DELETE TOPIC` : statement);
      page.setQuery({}, { replace: true });
      return `View ${name} was dropped.`;
    },
  });
}

async function execute(statement) {
  let last = {};
  await lines("/api/sql", {}, (line) => (last = line), undefined, { statement });
  if (!last.end) throw new Error(last.error_message ?? "the connection was lost before the statement finished");
}
