// The Audit log tab: the newest entries of the node that serves the console.

import { get } from "../lib/api.js";
import { h } from "../lib/dom.js";
import { plural, time } from "../lib/format.js";
import { badge, card, emptyState, loading, searchBox, segmented, simpleTable } from "../lib/ui.js";
import { denied, setParameter } from "./access-shared.js";

const KINDS = [["", "All"], ["changes", "Changes"], ["denied", "Denied"]];

function result(line) {
  if (line.lost_lines) return badge("Lost", "warn");
  if (line.change) return badge("Change", "info");
  return line.allowed ? badge("Allowed", "good") : badge("Denied", "bad");
}

function description(line) {
  if (line.lost_lines) return `${plural(line.lost_lines, "entry", "entries")} could not be written`;
  if (line.omitted_denials) return `${plural(line.omitted_denials, "more denial", "more denials")} within one minute`;
  return [
    h("span", { class: line.allowed === false && "bad" }, line.change ?? `${line.allowed ? "" : "Denied: "}${line.operation} ${line.resource}`),
    line.repeats && badge(`${line.repeats} more`, null, "Similar entries within one minute are merged"),
    line.reason && h("div.muted", null, line.reason),
  ];
}

const COLUMNS = [
  { name: "Time", render: (line) => time(line.timestamp, false) },
  { name: "Principal", render: (line) => [line.principal, h("div.muted", { title: line.client_id }, line.host), line.impersonator && h("div.muted", null, `impersonated by ${line.impersonator}`)] },
  { name: "Result", kind: "wide", render: result },
  { name: "Request", kind: "wide", render: (line) => line.api },
  { name: "Details", render: description },
];

export function auditTab(page) {
  const state = { log: null, status: null };
  const parameters = () => ({ text: page.query.get("text"), kind: page.query.get("kind") });
  let isEnabled = false;
  async function load() {
    if (!isEnabled) return;
    const requested = JSON.stringify(parameters());
    try {
      const log = await get("/api/access/audit", parameters(), page.signal);
      // Ignore the response to an earlier filter.
      if (requested === JSON.stringify(parameters())) Object.assign(state, { log, status: null });
    } catch (error) {
      if (error.status !== 403) throw error;
      state.status = error.status;
    }
  }
  page.every(5000, load);
  const filter = (name, value) => {
    setParameter(page, name, value);
    page.attempt(load);
  };
  const view = (data) => {
    if (!data.has_audit) return disabled();
    if (!isEnabled) {
      isEnabled = true;
      page.attempt(load);
    }
    if (state.status) return denied("the audit log", "DESCRIBE and DESCRIBE_CONFIGS");
    if (!state.log) return loading(page);
    const { lines, limit } = state.log;
    const empty = card({}, emptyState({ icon: "ScrollText", title: "No matching entries" }));
    return [
      h("div.tools", null,
        searchBox("Filter the audit log", { value: page.query.get("text") ?? "", oninput: (event) => filter("text", event.target.value) }),
        segmented("Kind of entry", KINDS, page.query.get("kind") ?? "", (kind) => filter("kind", kind)),
        h("span.end.muted", null, `${lines.length === limit ? "Newest " : ""}${plural(lines.length, "entry", "entries")}`)),
      h("div.audit", null, simpleTable({ label: "Audit log", columns: COLUMNS, rows: lines, empty })),
      h("p.muted", null, "This is the end of one node's audit log. Each node records the requests that it handles, ",
        "and the active controller records what changed in topics, configs, users, ACLs and quotas."),
    ];
  };
  return { view };
}

function disabled() {
  const text = ["Set ", h("code", null, "thalweg.audit.log"), " on a Thalweg node that has an authorizer, and open that node's console. ",
    "A standalone console cannot read the logs of brokers."];
  return card({}, emptyState({ icon: "ScrollText", title: "No audit log", text }));
}
