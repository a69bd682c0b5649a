// The persistent queries of the SQL server: their list, their details, and the actions on them.

import { buildUrl, get, lines, path } from "../lib/api.js";
import { openDialog } from "../lib/dialog.js";
import { h } from "../lib/dom.js";
import { count, duration, formatLag, plural } from "../lib/format.js";
import { wrappedName } from "../lib/names.js";
import { badge, button, callout, card, details, emptyState, grid, loading, pageHeader, simpleTable, stats } from "../lib/ui.js";

const POLL_MS = 3000;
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

/** Creates the view of `/sql/queries`. `header` renders the top of the list. */
export function queriesView(page, header) {
  const state = { data: null, lags: new Map() };
  page.every(POLL_MS, async () => {
    state.data = await get("/api/sql/queries", {}, page.signal);
    page.update();
    if (!state.data.queries.length) return;
    const { groups } = await get("/api/groups", {}, page.signal);
    state.lags = new Map(groups.map(({ id, lag }) => [id, lag]));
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
      { name: "Lag", kind: "number", render: (query) => formatLag(lags.get(query.group)) },
      hasTimeLag && { name: "Time lag", kind: "number wide", render: (query) => duration(lags.get(query.group)?.seconds) },
      { name: "Dropped", kind: "number wide", render: dropped },
      queries.some((query) => query.can_control)
        && { name: "Actions", kind: "row-actions wide", render: (query) => actionButtons(page, query, queries, true) },
    ].filter(Boolean),
    empty: card({}, emptyState({ icon: "Activity", title: "No running queries", text, action: button("Open the editor", { href: "/sql" }) })),
  })];
}

function queryDetails(page, query, lag, queries) {
  const lineage = button("Lineage", { icon: "Workflow", href: buildUrl("/lineage", { focus: `query:${query.id}` }) });
  return [
    pageHeader({
      title: query.id,
      parent: { label: "Running queries", href: "/sql/queries" },
      badges: stateBadge(query),
      actions: [lineage, actionButtons(page, query, queries, false)],
    }),
    query.error && callout("bad", query.error),
    stats([
      { label: "Lag", value: formatLag(lag), hint: lag ? "Unread records" : "No committed offsets, or no access to the group" },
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

  return [query.state === "PAUSED" ? "Resume" : "Pause", "Terminate"].map((verb) => button(verb, {
    icon: ACTIONS[verb].icon, kind: ACTIONS[verb].danger && "danger", small, onclick: () => confirmAction(page, verb, query, queries),
  }));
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
      let last = {};
      await lines("/api/sql", {}, (line) => (last = line), undefined, { statement: `${verb} \`${query.id.replaceAll("`", "``")}\`` });
      if (!last.end) throw new Error(last.error_message ?? "the connection was lost before the statement finished");
      if (danger) page.setQuery({}, { replace: true });
      return `Query ${query.id} was ${done}.`;
    },
  });
}
