// Topics page: all topics with their size, throughput, consumers and health.

import { path, post } from "../lib/api.js";
import { openDialog } from "../lib/dialog.js";
import { h } from "../lib/dom.js";
import { UNKNOWN, count, formatLag, plural, rate, size } from "../lib/format.js";
import { clippedName, wrappedName } from "../lib/names.js";
import { mayCreateTopics } from "../lib/permissions.js";
import { badge, button, emptyState, field, pageHeader, select, stats } from "../lib/ui.js";
import { pagedList } from "./paged-list.js";

const COLUMNS = [
  { name: "Topic", sort: "name", render: topicName },
  { name: "Partitions", sort: "partitions", kind: "number wide", width: "6.75rem", render: (topic) => count(topic.partitions) },
  { name: "Replicas", sort: "replicas", kind: "number wide", width: "6.25rem", render: (topic) => count(topic.replicas) },
  { name: "Cleanup policy", sort: "cleanup_policy", kind: "wide", width: "9.25rem",
    render: (topic) => topic.cleanup_policy ?? UNKNOWN },
  { name: "Size", sort: "size", kind: "number", width: "6rem", render: (topic) => size(topic.size) },
  { name: "Records in", sort: "records_in", kind: "number wide", width: "7.25rem", render: (topic) => rate(topic.records_in) },
  { name: "Consumers", sort: "consumers", kind: "wide", width: "13%", worstFirst: true, render: consumers },
  { name: "Health", sort: "health", width: "9.5rem", worstFirst: true, render: healthBadge },
];

export function topics(page) {
  const create = (kind) => mayCreateTopics(page)
    && button("Create topic", { kind, icon: "Plus", onclick: () => openCreateDialog(page) });
  const list = pagedList(page, {
    url: "/api/topic-list",
    label: "Topics",
    noun: "topic",
    id: (topic) => topic.name,
    columns: COLUMNS,
    defaultSort: "name",
    summary,
    needsSecondSample: (result) => result.summary.records_in === null,
    empty: () => emptyState({ icon: "Layers", title: "No topics", text: "The cluster has no topics that you are allowed to see.", action: create() }),
  });
  return { title: "Topics", view: () => [pageHeader({ title: "Topics", actions: create("primary") }), list()] };
}

function summary(totals) {
  const tone = totals.offline ? "bad" : totals.under_replicated ? "warn" : null;
  return stats([
    { label: "Topics", value: count(totals.topics) },
    { label: "Partitions", value: count(totals.partitions) },
    { label: "Size", value: size(totals.size), hint: "Without replication" },
    { label: "Records in", value: rate(totals.records_in) },
    { label: "Under-replicated", value: count(totals.under_replicated), tone, hint: `${plural(totals.offline, "partition")} offline` },
  ]);
}

function topicName({ name, is_internal }) {
  return [h("a.row", { href: path("topics", name) }, wrappedName(name)), is_internal && badge("internal")];
}

export function healthBadge({ offline, under_replicated, partitions }) {
  if (offline) return badge("Offline", "bad", `${count(offline)} of ${plural(partitions, "partition")} offline`);
  if (under_replicated) return badge("Under-replicated", "warn", `${count(under_replicated)} of ${plural(partitions, "partition")} under-replicated`);
  return badge("Healthy", "good");
}

/** Renders the group with the most lag and the number of other groups. */
function consumers({ name, consumers: [first], consumer_count }) {
  if (!first) return h("span.muted", null, consumer_count === null ? UNKNOWN : "None");
  const others = consumer_count - 1;
  return h("span.name-cell", null,
    h("a", { href: path("groups", first.id) }, clippedName(first.id)),
    first.records > 0 && h("span.muted", null, `lag ${formatLag(first)}`),
    others > 0 && h("a.tag", { href: path("topics", name, "consumers"), title: plural(others, "other group") }, `+${count(others)}`));
}

const RETENTION_UNITS = [["", "Cluster default"], ["3600000", "Hours"], ["86400000", "Days"], ["-1", "Unlimited"]];
const CLEANUP_POLICIES = [
  ["", "Cluster default"],
  ["delete", "Delete: remove records after the retention time"],
  ["compact", "Compact: keep the latest value of each key"],
  ["compact,delete", "Compact and delete"],
];

function openCreateDialog(page) {
  const positive = (name, properties) => h("input", { name, type: "number", min: 1, placeholder: "Cluster default", ...properties });
  const retention = (unit) => h("div.field-row", null,
    field("Retention time", select(RETENTION_UNITS, { name: "unit" })),
    unit > 0 && field(unit === "3600000" ? "Number of hours" : "Number of days", positive("amount", { max: 1e6, required: true, placeholder: null })));
  openDialog(page, {
    title: "Create topic",
    action: "Create",
    fields: (values) => [
      field("Name", h("input", { name: "name", required: true, autofocus: true, autocomplete: "off", maxlength: 249, pattern: "[a-zA-Z0-9._\\-]+" }),
        "Letters, digits, periods, hyphens and underscores."),
      h("div.field-row", null, field("Partitions", positive("partitions")), field("Replication factor", positive("replicas"))),
      field("Cleanup policy", select(CLEANUP_POLICIES, { name: "policy" })),
      // Compaction alone ignores the retention time.
      values.policy !== "compact" && retention(values.unit),
    ],
    submit: async ({ name, partitions, replicas, policy, unit, amount }) => {
      const configs = {};
      if (policy) configs["cleanup.policy"] = policy;
      if (unit) configs["retention.ms"] = unit > 0 ? String(unit * amount) : unit;
      const number = (text) => (text ? Number(text) : null);
      await post("/api/topics", { name, partitions: number(partitions), replicas: number(replicas), configs });
      return `Created topic ${name}.`;
    },
  });
}
