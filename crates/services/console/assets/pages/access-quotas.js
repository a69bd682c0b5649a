// The Quotas tab: rate limits for users, client IDs and IP addresses.

import { post } from "../lib/api.js";
import { openDialog } from "../lib/dialog.js";
import { h } from "../lib/dom.js";
import { count, plural, size } from "../lib/format.js";
import { badge, button, card, emptyState, field, select, simpleTable } from "../lib/ui.js";
import { actionsColumn, matchesFilter, rowButton, unavailable, urlSearchBox } from "./access-shared.js";

const ENTITY_TYPES = { user: "User", "client-id": "Client ID", ip: "IP address" };
const SCOPES = [["user", "A user"], ["client-id", "A client ID"], ["user,client-id", "A user with a client ID"], ["ip", "An IP address"]];
const BYTE_UNITS = [[1, "B/s"], [1e3, "KB/s"], [2 ** 10, "KiB/s"], [1e6, "MB/s"], [2 ** 20, "MiB/s"], [1e9, "GB/s"], [2 ** 30, "GiB/s"]];

/** Kafka's quotas. One without a `unit` is a byte rate. */
const QUOTAS = [
  { key: "producer_byte_rate", label: "Produce rate" },
  { key: "consumer_byte_rate", label: "Consume rate" },
  { key: "request_percentage", label: "Request time", unit: "%", hint: "In percent of one thread's time" },
  { key: "controller_mutation_rate", label: "Partition changes", unit: "/s", hint: "Partitions created or deleted per second" },
  { key: "connection_creation_rate", label: "Connections", unit: "/s", hint: "New connections per second", isForIp: true },
];

/** Returns the largest unit in which a byte rate is a whole number. */
const exactUnit = (bytes) => BYTE_UNITS.findLast(([factor]) => bytes % factor === 0) ?? BYTE_UNITS[0];

function formatValue({ unit }, value) {
  if (unit) return `${count(value)} ${unit}`;
  const [factor, name] = exactUnit(value);
  return value / factor < 1024 ? `${value / factor} ${name}` : `${size(value)}/s`;
}

const entityTypes = (entity) => Object.keys(ENTITY_TYPES).filter((type) => type in entity);
const entityText = (entity) => entityTypes(entity).map((type) => `${ENTITY_TYPES[type]} ${entity[type] ?? "(default)"}`).join(", ");

function entityCell({ entity }) {
  return entityTypes(entity).map((type, index) => [
    h("span.muted", null, `${index ? ", " : ""}${ENTITY_TYPES[type]} `),
    entity[type] ?? badge("default", "info", "Applies to each one that has no quota of its own"),
  ]);
}

function limitsCell({ values }) {
  const limit = (one) => h("span", null, h("span.muted", null, `${one.label} `), formatValue(one, values[one.key]));
  return h("div.limits", null, QUOTAS.filter(({ key }) => key in values).map(limit));
}

const COLUMNS = [{ name: "Applies to", render: entityCell }, { name: "Limits", render: limitsCell }];

/** Renders quotas in a dialog. */
export function quotaSummary(label, quotas) {
  return quotas.length > 0 && [h("h3", null, label), simpleTable({ label, columns: COLUMNS, rows: quotas })];
}

export function quotasTab(page) {
  const canChange = (data) => !page.session.read_only && data.can_alter_quotas && Array.isArray(data.quotas);
  const buttons = (data) => (quota) => canChange(data) && [
    rowButton("Edit quota", "Pencil", () => editQuota(page, data, quota)),
    rowButton("Delete quota", "Trash2", () => deleteQuota(page, quota), "danger"),
  ];
  const list = (data, rows) => simpleTable({
    label: "Quotas",
    id: ({ entity }) => JSON.stringify(entity),
    columns: [...COLUMNS, actionsColumn(buttons(data))],
    rows: rows.toSorted((a, b) => entityText(a.entity).localeCompare(entityText(b.entity))),
    empty: card({}, emptyState({ icon: "Search", title: "No quotas match the filter" })),
  });
  const action = (data) => canChange(data) && button("Create quota", { kind: "primary", icon: "Plus", onclick: () => editQuota(page, data, null) });
  const view = (data) => {
    const note = "Each broker enforces a quota separately, by delaying the clients that exceed it. The most specific quota applies.";
    if (!Array.isArray(data.quotas)) return unavailable(data.quotas, "quotas", "DESCRIBE_CONFIGS");
    if (!data.quotas.length) return card({}, emptyState({ icon: "Gauge", title: "No quotas", text: note }));
    const rows = data.quotas.filter(({ entity }) => matchesFilter(page, entityText(entity)));
    return [
      h("div.tools", null, urlSearchBox(page, "Filter quotas"), h("span.end.muted", null, plural(rows.length, "quota"))),
      list(data, rows),
      h("p.muted", null, note),
    ];
  };
  return { action, view };
}

function valueFields({ key, label, unit, hint }, value) {
  const [factor] = unit ? [1] : exactUnit(value ?? 1e6);
  const input = h("input", { name: key, type: "number", min: 0, step: "any", placeholder: "Not set", value: value && value / factor });
  return h("div.field-row", { "data-key": key }, field(label, input, hint),
    !unit && field(`${label} unit`, select(BYTE_UNITS, { name: `${key}-unit`, value: factor })));
}

/** Returns the name in a field, or null for the default. As in the CLI, "default" in quotes is a real name. */
function entityName(text) {
  const name = text.trim();
  if (name === "" || name === "default") return null;
  return name === '"default"' ? "default" : name;
}

/** Opens the dialog that changes `original`, or that creates a quota if `original` is null. */
function editQuota(page, data, original) {
  const typesOf = (values) => (original ? entityTypes(original.entity) : (values.scope ?? "user").split(","));
  const quotasOf = (values) => QUOTAS.filter((one) => Boolean(one.isForIp) === typesOf(values).includes("ip"));
  const nameField = (type) => h("div", { "data-key": type },
    field(ENTITY_TYPES[type], h("input", { name: type, autocomplete: "off" }),
      "Leave empty or enter default to set the default, for each one without its own quota."));
  const target = (values) => {
    const entity = original?.entity ?? Object.fromEntries(typesOf(values).map((type) => [type, entityName(values[type])]));
    const amount = ({ key, unit }) => (unit ? Number(values[key]) : Math.round(values[key] * values[`${key}-unit`]));
    const limits = quotasOf(values).filter(({ key }) => values[key] !== "").map((one) => [one.key, amount(one)]);
    if (!limits.length) throw new Error("Enter at least one limit.");
    if (limits.some(([, limit]) => limit <= 0)) throw new Error("A limit must be greater than zero. Leave it empty for no limit.");
    if (!original && data.quotas.some((quota) => entityText(quota.entity) === entityText(entity))) {
      throw new Error(`${entityText(entity)} already has a quota. Edit it instead.`);
    }
    return { entity, values: Object.fromEntries(limits) };
  };
  openDialog(page, {
    title: original ? `Edit quota: ${entityText(original.entity)}` : "Create quota",
    action: original ? "Save" : "Create",
    fields: (values) => [
      !original && [field("Applies to", select(SCOPES, { name: "scope" })), typesOf(values).map(nameField)],
      quotasOf(values).map((one) => valueFields(one, original?.values[one.key])),
    ],
    review: async (values) => {
      const quota = target(values);
      await post("/api/access/quotas", { ...quota, validate_only: true });
      return [
        original && quotaSummary("Current", [original]),
        quotaSummary("New", [quota]),
        "Each broker delays the clients that exceed a limit. This affects running clients immediately.",
      ];
    },
    submit: async (values) => {
      const quota = target(values);
      await post("/api/access/quotas", { entity: quota.entity, values: { ...removalsOf(original), ...quota.values } });
      return "Saved the quota.";
    },
  });
}

const removalsOf = (quota) => Object.fromEntries(Object.keys(quota?.values ?? {}).map((key) => [key, null]));

function deleteQuota(page, quota) {
  openDialog(page, {
    title: "Delete quota",
    action: "Delete",
    danger: true,
    review: () => [quotaSummary("Quota to delete", [quota]), "These clients get the next most specific quota, such as a default, or else no limit."],
    submit: async () => {
      await post("/api/access/quotas", { entity: quota.entity, values: removalsOf(quota) });
      return "Deleted the quota.";
    },
  });
}
