// The Audit log tab: the newest entries of the node that serves the console.

import { get } from "../lib/api.js";
import { h } from "../lib/dom.js";
import { plural, time } from "../lib/format.js";
import { badge, button, callout, card, emptyState, loading, searchBox, segmented, simpleTable } from "../lib/ui.js";
import { denied } from "./access-shared.js";

const KINDS = [["", "All"], ["changes", "Changes"], ["denied", "Denied"]];

const RESULT_TONES = { Lost: "warn", Change: "info", Allowed: "good", Denied: "bad" };

function description(line) {
  const isDenied = line.result === "Denied";
  return [
    h("span", { class: isDenied && "bad" }, isDenied && "Denied: ", line.summary),
    line.repeats && badge(`${line.repeats} more`, null, "Similar entries within one minute are merged"),
    line.reason && h("div.muted", null, line.reason),
  ];
}

const COLUMNS = [
  { name: "Time", render: (line) => time(line.timestamp, false) },
  { name: "Principal", render: (line) => [line.principal, h("div.muted", { title: line.client_id }, line.host), line.impersonator && h("div.muted", null, `impersonated by ${line.impersonator}`)] },
  { name: "Result", kind: "wide", render: (line) => badge(line.result, RESULT_TONES[line.result]) },
  { name: "Request", kind: "wide", render: (line) => line.api },
  { name: "Details", render: description },
];

export function auditTab(page) {
  const state = { log: null, status: null };
  const parameters = () => Object.fromEntries(["text", "kind", "before"].map((name) => [name, page.query.get(name)]));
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
  /** Changes the search. Unless `changes` has `before`, it starts again from the newest entry. */
  const search = (changes) => {
    page.setQuery({ ...parameters(), before: null, ...changes }, { replace: true });
    page.update();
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
    const { lines, next_before: nextBefore } = state.log;
    const { before } = parameters();
    const isPartial = Boolean(nextBefore || before);
    const title = `No matching entries${isPartial ? " in this part of the log" : ""}`;
    const empty = card({}, emptyState({ icon: "ScrollText", title }));
    return [
      controllerNotice(state.log),
      h("div.tools", { "data-key": "tools" },
        searchBox("Filter the audit log", { value: page.query.get("text") ?? "", oninput: (event) => search({ text: event.target.value }) }),
        segmented("Kind of entry", KINDS, page.query.get("kind") ?? "", (kind) => search({ kind })),
        h("span.end.muted", null, plural(lines.length, "entry", "entries"), isPartial && " in this part of the log"),
        before && button("Newest entries", { "data-key": "newest", onclick: () => search({}) }),
        nextBefore && button("Older entries", { "data-key": "older", onclick: () => search({ before: nextBefore }) })),
      h("div.audit", null, simpleTable({ label: "Audit log", columns: COLUMNS, rows: lines, empty })),
      h("p.muted", null, `This is the audit log of ${state.log.node === null ? "one node" : `node ${state.log.node}`}. `,
        "Each node records the requests that it handles, and the controller that is active at the time records what ",
        "changed in topics, configs, users, ACLs and quotas. A submitted SQL statement can still have failed."),
    ];
  };
  return { view };
}

/** Names the node whose log has the cluster's changes, unless that is this node. */
function controllerNotice({ node, active_controller: controller }) {
  if (!controller || controller.id === node) return null;

  const name = `node ${controller.id}${controller.host ? ` (${controller.host})` : ""}`;
  return callout("info", "Changes to topics, configs, users, ACLs and quotas are now recorded by the active controller, ",
    h("strong", null, name), ". To see them, open the console of that node, or read its audit log file.");
}

function disabled() {
  const text = ["Set ", h("code", null, "thalweg.audit.log"), " on a Thalweg node that has an authorizer, and open that node's console. ",
    "A standalone console cannot read the logs of brokers."];
  return card({}, emptyState({ icon: "ScrollText", title: "No audit log", text }));
}
