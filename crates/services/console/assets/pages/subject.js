// Subject page: the text of each version, references, topics, a diff between versions, and a compatibility check.

import { buildUrl, get, path, post } from "../lib/api.js";
import { codeView, diffView } from "../lib/code.js";
import { h } from "../lib/dom.js";
import { iso, plural, time } from "../lib/format.js";
import { badge, button, callout, card, details, emptyState, grid, loading, pageHeader, segmented, select, simpleTable, tabs } from "../lib/ui.js";
import { copyButton } from "./record.js";
import {
  LEVELS, SCHEMA_TYPES, checkResult, isWritable, openCompatibilityDialog, openDeleteDialog, openRegisterDialog, reasonList,
  registryNotice, schemaForm, subjectApi, subjectLink,
} from "./schema-dialogs.js";

const PARENT = { label: "Schemas", href: "/schemas" };
const shownVersion = (data) => data.versions.find(({ version }) => version === data.version);
const editableCopy = (data) => ({ type: shownVersion(data).type, text: data.text, references: shownVersion(data).references });
const isDeleted = (data) => data.versions.every((version) => version.is_deleted);

export function subject(page) {
  const [, name, tab = ""] = page.parts;
  let data = null;
  page.every(10_000, async () => {
    data = await get(subjectApi(name), { version: page.query.get("version") }, page.signal);
  });
  const content = ({ diff: diffTab, check: checkTab }[tab] ?? schemaTab)(page, name);
  const link = (key, label) => ({ label, href: key ? path("schemas", name, key) : path("schemas", name), current: key === tab });
  const view = () => (data ? [
    header(page, data),
    registryNotice(data),
    tabs("Subject tabs", [link("", "Schema"), link("diff", "Compare versions"), link("check", "Check compatibility")]),
    content(data),
  ] : [pageHeader({ title: name, parent: PARENT }), loading(page)]);
  return { title: name, view };
}

function header(page, data) {
  const deleteLabel = isDeleted(data) ? "Delete permanently" : "Delete subject";
  return pageHeader({
    title: data.name,
    parent: PARENT,
    badges: [badge(SCHEMA_TYPES[shownVersion(data).type], "info"), isDeleted(data) && badge("deleted", "warn")],
    actions: isWritable(page, data) && [
      data.can_delete && button(deleteLabel, { kind: "danger", icon: "Trash2", onclick: () => openDeleteDialog(page, data) }),
      data.can_register && button("New version", { kind: "primary", icon: "Plus", onclick: () => openRegisterDialog(page, data.name, editableCopy(data)) }),
    ],
  });
}

function schemaTab(page) {
  return (data) => {
    const shown = shownVersion(data);
    const actions = [
      copyButton(page, "Copy schema", data.text),
      isWritable(page, data) && data.can_delete && button("Delete version", { kind: "danger", icon: "Trash2", small: true, onclick: () => openDeleteDialog(page, data, shown) }),
    ];
    const subtitle = `Schema ID ${shown.id}${shown.is_deleted ? " · soft-deleted" : ""}`;
    return h("div.subject", null,
      card({ title: `Version ${shown.version}`, subtitle, actions, flush: true }, codeView("Schema text", data.text)),
      h("div.stack", null, versionsCard(data), compatibilityCard(page, data), usageCard(data)));
  };
}

function versionsCard(data) {
  const latest = data.versions.findLast((version) => !version.is_deleted);
  const versionCell = (row) => [
    h("a.row", { href: buildUrl(path("schemas", data.name), { version: row.version }), "aria-current": row.version === data.version && "true" }, `v${row.version}`),
    row === latest && badge("latest", "good"),
    row.is_deleted && badge("deleted", "warn"),
  ];
  return card({ title: "Versions", flush: true }, simpleTable({
    label: "Version list",
    rows: data.versions.toReversed(),
    id: (row) => String(row.version),
    columns: [
      { name: "Version", render: versionCell },
      { name: "ID", kind: "number", render: (row) => String(row.id) },
      { name: "Changed", kind: "number", render: (row) => h("span.muted", { title: iso(row.timestamp) }, time(row.timestamp, false)) },
    ],
  }));
}

function compatibilityCard(page, data) {
  const edit = button("Edit", { icon: "Pencil", small: true, "aria-label": "Edit compatibility", onclick: () => openCompatibilityDialog(page, data) });
  return card({ title: "Compatibility", actions: isWritable(page, data) && data.can_configure && edit },
    h("p", null, h("strong", null, data.compatibility), " ", badge(data.has_own_compatibility ? "set for this subject" : "inherited")),
    h("p.muted", null, LEVELS[data.compatibility]));
}

function usageCard(data) {
  const list = (items) => (items.length ? h("ul", null, items.map((item) => h("li", null, item))) : h("span.muted", null, "None"));
  const referencing = data.referenced_by.filter(({ to }) => to === data.version);
  return card({ title: "Usage" },
    details([
      ["Topics", list(data.topics.map(({ topic, field }) => [h("a", { href: path("topics", topic) }, topic), badge(field)]))],
      ["References", list(shownVersion(data).references.map((one) => [subjectLink(one.subject, one.version), one.name !== one.subject && h("div.muted", null, `as ${one.name}`)]))],
      ["Referenced by", list(referencing.map((one) => [subjectLink(one.subject, one.version), one.is_deleted && badge("deleted", "warn")]))],
    ]),
    data.unlisted_references > 0 && h("p.muted", null, `Not listed: ${plural(data.unlisted_references, "more reference")} to this subject.`));
}

/** Explains whether the version `reader` can read data written with `writer`. */
function readability(reader, writer, reasons) {
  if (reasons === null) return callout("warn", `Versions ${reader} and ${writer} have different schema types.`);
  if (reasons.length === 0) return callout("good", `Version ${reader} can read data written with version ${writer}.`);
  return callout("warn", `Version ${reader} cannot read all data written with version ${writer}:`, reasonList(reasons));
}

function diffTab(page, name) {
  const state = { range: null, diff: null, layout: matchMedia("(max-width: 46rem)").matches ? "unified" : "split" };
  const load = async () => {
    const { range } = state;
    const diff = await get(subjectApi(name, "diff"), range, page.signal);
    if (range === state.range) state.diff = diff;
  };
  const setRange = (range) => {
    Object.assign(state, { range, diff: null });
    page.setQuery(range, { replace: true });
    page.attempt(load);
    page.update();
  };
  const setLayout = (layout) => {
    state.layout = layout;
    page.update();
  };
  const result = ({ from, to, lines, backward, forward }) => {
    const marked = (mark) => lines.filter((line) => line[0] === mark).length;
    const summary = [badge(`${marked("+")} added`, "good"), badge(`${marked("-")} removed`, "bad")];
    return [
      grid(readability(to, from, backward), readability(from, to, forward)),
      card({ title: `Changes from version ${from} to version ${to}`, actions: summary, flush: true }, diffView("Changed lines", lines, state.layout)),
    ];
  };
  return ({ versions }) => {
    if (versions.length < 2) return card({}, emptyState({ icon: "GitCompare", title: "Nothing to compare", text: "This subject has only one version." }));
    if (!state.range) setRange({ from: page.query.get("from") ?? versions.at(-2).version, to: page.query.get("to") ?? versions.at(-1).version });
    const options = versions.map((one) => [one.version, `Version ${one.version}${one.is_deleted ? " (deleted)" : ""}`]);
    const picker = (label, end) => h("label.check", null, label,
      select(options, { "aria-label": label, value: state.range[end], onchange: (event) => setRange({ ...state.range, [end]: event.target.value }) }));
    return [
      h("div.tools", null, picker("From", "from"), picker("To", "to"),
        h("div.end", null, segmented("Layout", [["split", "Side by side"], ["unified", "Unified"]], state.layout, setLayout))),
      state.diff ? result(state.diff) : loading(page),
    ];
  };
}

function checkTab(page, name) {
  const state = { form: null, outcome: null };
  const setOutcome = (outcome) => {
    state.outcome = outcome;
    page.update();
  };
  const check = async (event) => {
    event.preventDefault();
    setOutcome(await post(subjectApi(name, "check"), state.form.body()).catch((error) => ({ errorMessage: error.message })));
  };
  const outcomeView = (data) => {
    const { outcome } = state;
    if (!outcome) return emptyState({ icon: "Scale", title: "Not checked yet", text: "Edit or paste a schema, then check it. Nothing is registered." });
    if (outcome.errorMessage) return callout("bad", outcome.errorMessage);
    const register = button("Register as new version", { icon: "Plus", onclick: () => openRegisterDialog(page, data.name, state.form.model) });
    const isNewVersion = !outcome.conflict && outcome.existing === null;
    return [checkResult(outcome), isNewVersion && isWritable(page, data) && data.can_register && h("div.actions", null, register)];
  };
  return (data) => {
    state.form ??= schemaForm(page, editableCopy(data));
    return h("div.subject", null,
      card({ title: "Candidate schema" }, h("form.fields", { onsubmit: check, oninput: () => setOutcome(null) }, state.form.view(),
        h("div.buttons", null, button("Check compatibility", { kind: "primary", icon: "Check", type: "submit" })))),
      h("div.stack", null, card({ title: "Result" }, h("div.stack", { role: "status" }, outcomeView(data))), compatibilityCard(page, data)));
  };
}
