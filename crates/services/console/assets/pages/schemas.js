// Schemas page: the subjects of the schema registry.

import { get, path } from "../lib/api.js";
import { h, table } from "../lib/dom.js";
import { count, plural } from "../lib/format.js";
import { nameCell, topicsCell } from "../lib/names.js";
import { mayChangeCluster, mayWriteTopics } from "../lib/permissions.js";
import { badge, button, callout, checkbox, emptyState, loading, pageHeader, searchBox } from "../lib/ui.js";
import { SCHEMA_TYPES, isWritable, openCompatibilityDialog, openRegisterDialog, registryNotice } from "./schema-dialogs.js";

const subjectCell = (row) => nameCell(path("schemas", row.name), row.name, row.is_deleted && badge("deleted", "warn"));
const level = (row) => h("span", { class: row.has_own_compatibility ? null : "muted" }, row.compatibility, !row.has_own_compatibility && " (global)");

const COLUMNS = [
  { name: "Subject", sortBy: (row) => row.name, render: subjectCell },
  { name: "Type", width: "8.5rem", sortBy: (row) => row.type, render: (row) => badge(SCHEMA_TYPES[row.type], "info") },
  { name: "Versions", kind: "number wide", width: "7rem", sortBy: (row) => row.versions, render: (row) => count(row.versions) },
  { name: "Latest ID", kind: "number wide", width: "7rem", sortBy: (row) => row.id, render: (row) => String(row.id) },
  { name: "Compatibility", kind: "wide", width: "15rem", sortBy: (row) => row.compatibility, render: level },
  {
    name: "Topics",
    kind: "wide",
    width: "22%",
    sortBy: (row) => row.topics[0]?.topic,
    render: (row) => topicsCell(row.topics.map(({ topic }) => topic), path("schemas", row.name)),
  },
];

export function schemas(page) {
  const state = { data: null, rows: [], filter: page.query.get("filter") ?? "", showsDeleted: page.query.has("deleted") };
  const applyFilter = () => {
    const text = state.filter.toLowerCase();
    const matches = (row) => [row.name, ...row.topics.map(({ topic }) => topic)].some((name) => name.toLowerCase().includes(text));
    state.rows = state.data.subjects.filter((row) => (state.showsDeleted || !row.is_deleted) && matches(row));
  };
  page.every(10_000, async () => {
    state.data = await get("/api/schemas", {}, page.signal);
    applyFilter();
  });
  const setFilter = (changes) => {
    Object.assign(state, changes);
    page.setQuery({ filter: state.filter, deleted: state.showsDeleted }, { replace: true });
    applyFilter();
    page.update();
  };
  const empty = () => (state.filter
    ? emptyState({ icon: "Search", title: "No subject matches the filter" })
    : emptyState({ icon: "FileJson", title: "No schemas yet", text: "Schemas appear here when you or a producer register them." }));
  const list = table(page, { label: "Subjects", id: (row) => row.name, columns: COLUMNS, empty });
  const mayRegister = () => mayWriteTopics(page) || mayChangeCluster(page, "ALTER");
  const register = () => openRegisterDialog(page, null);
  const actions = (data) => isWritable(page, data) && [
    data.can_configure && button("Global compatibility", { icon: "Settings", onclick: () => openCompatibilityDialog(page, data) }),
    mayRegister() && button("Register schema", { kind: "primary", icon: "Plus", onclick: register }),
  ];
  const view = () => {
    const { data, rows } = state;
    if (!data) return [pageHeader({ title: "Schemas" }), loading(page)];
    return [
      pageHeader({ title: "Schemas", subtitle: `Global compatibility: ${data.compatibility}`, actions: actions(data) }),
      registryNotice(data),
      !data.is_complete && callout("info", "You see the subjects of your topics. Listing all subjects requires Describe on the cluster."),
      h("div.tools", null,
        searchBox("Filter by subject or topic", { value: state.filter, oninput: (event) => setFilter({ filter: event.target.value }) }),
        checkbox("Show deleted", { checked: state.showsDeleted, onchange: (event) => setFilter({ showsDeleted: event.target.checked }) }),
        h("span.muted.end", { role: "status" }, plural(rows.length, "subject"))),
      list.view(rows),
    ];
  };
  return { title: "Schemas", view };
}
