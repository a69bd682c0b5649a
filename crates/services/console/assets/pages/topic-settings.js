// The Configuration tab of a topic, the deletion of its old records, and the estimate of what a change deletes.

import { get, path, post } from "../lib/api.js";
import { openDialog } from "../lib/dialog.js";
import { h } from "../lib/dom.js";
import { TIME_ZONE, count, plural, size } from "../lib/format.js";
import { mayChangeTopic } from "../lib/permissions.js";
import { badge, button, callout, card, field, loading, select, simpleTable } from "../lib/ui.js";
import { byName, changeTable, changedValues, configTable, quantityField, readQuantity, withUnit } from "./configs.js";

const POLICIES = [["delete", "Delete old records"], ["compact", "Compact: keep the latest record of each key"], ["compact,delete", "Compact and delete"]];

export const policies = (value) => value.split(",").map((item) => item.trim()).filter(Boolean).sort();
export const formatConfig = ({ name, value }) => withUnit(name, value) ?? `${value} ${name.split(".").pop()}`;
export const saveConfigs = (name, changes) => post(path("api", "topics", name, "configs"), changes);

/** Requests an estimate and renders it with `render`. If that fails, warns, so that the change remains possible. */
export async function withEstimate(name, parameters, render) {
  const failed = (error) => callout("warn", `Records may be deleted permanently, but the effect could not be estimated: ${error.message}`);
  const show = (estimate) => [
    render(estimate),
    estimate.offline_partitions > 0 && callout("warn", `The estimate excludes ${plural(estimate.offline_partitions, "offline partition")}.`),
    estimate.unchecked_groups > 0
      && callout("warn", `The list of groups may be incomplete: ${plural(estimate.unchecked_groups, "group was", "groups were")} not checked.`),
  ];
  return get(path("api", "topics", name, "effect"), parameters).then(show, failed);
}

/** Renders groups with the number of records in their property `key`. */
export function groupTable(groups, key) {
  return simpleTable({
    label: "Affected consumer groups",
    rows: groups.toSorted((a, b) => b[key] - a[key]),
    columns: [
      { name: "Consumer group", render: (group) => group.id },
      { name: "State", render: (group) => badge(group.state, isActive(group) ? "warn" : null) },
      { name: "Unread records", kind: "number", render: (group) => count(group[key]) },
    ],
  });
}

export const isActive = (group) => !["Empty", "Dead"].includes(group.state);

/** Renders the records that an estimate counts as deleted, followed by `note`, and the groups that will miss them. */
function lossEffect({ records, total_records: total, bytes, groups, unchecked_groups: unchecked }, note) {
  const behind = groups.filter((group) => group.unread > 0);
  return [
    callout("bad",
      h("strong", null, `About ${count(records)} of ${plural(total, "record")}${bytes === null ? "" : ` (${size(bytes)})`} will be deleted permanently.`),
      note),
    behind.length ? `${plural(behind.length, "consumer group has", "consumer groups have")} not read some of these records:`
      : `No consumer group that ${unchecked ? "was checked" : "you can see"} is missing any of these records.`,
    groupTable(behind, "unread"),
  ];
}

function deletionEffect(estimate, hasSizeLimit) {
  if (hasSizeLimit && estimate.bytes === null) {
    return callout("warn", "Records may be deleted permanently.",
      " Estimating a size limit requires the Describe permission on the cluster.");
  }
  if (estimate.records === 0) return callout("good", "No existing records will be deleted now.");
  return lossEffect(estimate, " Brokers delete only whole segments, so any or all of them may remain until the rest of"
    + " their segment has expired. To delete them now, use Delete old records.");
}

const TRIM_MODES = [
  ["time", "Records older than a time"],
  ["offset", "Records before an offset"],
  ["all", "All records"],
];

function trimFields({ mode = "time" }) {
  const number = (name, properties) => h("input", { name, inputmode: "numeric", pattern: "[0-9]*", ...properties });
  return [
    field("Delete", select(TRIM_MODES, { name: "mode" })),
    field("Partition", number("partition", mode === "offset" ? { required: true } : { placeholder: "All partitions" })),
    mode === "offset" && field("First offset to keep", number("offset", { required: true, "data-key": "offset" })),
    mode === "time" && field(`Time (${TIME_ZONE})`,
      h("input", { name: "time", type: "datetime-local", step: 1, required: true, "data-key": "time" }),
      "Each partition keeps its first record from this time on, and all records that follow it."),
  ];
}

function trimEffect(estimate) {
  const offset = (name, key) => ({ name, kind: "number", render: (partition) => count(partition[key]) });
  const columns = [
    { name: "Partition", render: ({ partition }) => String(partition) },
    offset("Start offset", "start"),
    offset("New start offset", "new_start"),
    offset("End offset", "end"),
  ];
  return [
    lossEffect(estimate),
    estimate.offline_partitions > 0
      && callout("warn", `Nothing is deleted in ${plural(estimate.offline_partitions, "offline partition")}.`),
    simpleTable({ label: "Affected partitions", columns, rows: estimate.partitions }),
  ];
}

/** Opens the dialog that deletes a topic's oldest records. It deletes up to the offsets that its review has shown. */
export function openTrimDialog(page, { name, is_internal: isInternal }, onDeleted) {
  let estimate = null;
  const review = async ({ mode, partition, time, offset }) => {
    const before = time && new Date(time).getTime();
    const parameters = { all: mode === "all", partition, before, before_offset: offset };
    estimate = await get(path("api", "topics", name, "effect"), parameters);
    if (estimate.partitions.length === 0) {
      const where = estimate.offline_partitions ? " in the partitions that are online" : "";
      throw new Error(`There are no such records${where}.`);
    }

    const warning = isInternal && callout("bad", "This is an internal topic, which a service depends on.");
    return [warning, trimEffect(estimate)];
  };
  const submit = async () => {
    const before = estimate.partitions.map(({ partition, new_start: offset }) => ({ partition, offset }));
    const { partitions } = await post(path("api", "topics", name, "trim"), { topic_id: estimate.topic_id, before });
    onDeleted();

    const failed = partitions.filter((partition) => partition.error_message);
    if (failed.length > 0) {
      const share = `${count(failed.length)} of ${plural(partitions.length, "partition")}`;
      throw new Error(`The deletion failed in ${share}: ${failed[0].error_message}`);
    }
    return `Deleted old records in ${plural(partitions.length, "partition")} of ${name}.`;
  };
  const title = `Delete old records of ${name}`;
  openDialog(page, {
    title, action: "Delete", danger: true, wide: true, confirmName: name, fields: trimFields, review, submit,
  });
}

function compactionEffect({ compaction, total_records: total, total_bytes: bytes, groups }) {
  const share = compaction.sampled ? compaction.deleted / compaction.sampled : 0;
  const estimate = compaction.error_message ? `The effect could not be estimated: ${compaction.error_message}`
    : `A sample of ${plural(compaction.sampled, "record")} suggests that it deletes about ${count(Math.round(share * total))} of ${plural(total, "record")}`
      + `${bytes === null ? "" : ` (${size(share * bytes)})`}${compaction.sampled < total ? ", or more if keys repeat beyond the sample" : ""}.`;
  const behind = groups.filter((group) => group.lag > 0);
  return [
    callout(total ? "bad" : "info", "Compaction keeps only the latest record of each key. ", total > 0 && h("strong", null, estimate)),
    callout("warn", "Producers can no longer write records without a key.",
      compaction.without_key > 0 && ` ${count(compaction.without_key)} of the sampled records have none.`),
    behind.length > 0 && ["These consumer groups may miss earlier values of a key:", groupTable(behind, "lag")],
  ];
}

/** Resolves to elements that explain which records the config `changes` delete. */
export async function changeEffect(name, configs, changes) {
  const before = (key) => configs[key]?.value;
  const after = (key) => (key in changes ? changes[key] ?? configs[key].default_value : before(key));
  if (["retention.ms", "retention.bytes", "cleanup.policy"].some((key) => after(key) === null)) {
    return callout("warn", "Records may be deleted permanently. You are not allowed to see the broker's default, so the effect is unknown.");
  }
  const [oldPolicies, newPolicies] = [before, after].map((value) => policies(value("cleanup.policy")));
  const lowered = (key) => {
    const [old, limit] = [Number(before(key)), Number(after(key))];
    const isLowered = limit >= 0 && (old < 0 || limit < old || !oldPolicies.includes("delete"));
    return newPolicies.includes("delete") && isLowered ? after(key) : null;
  };
  const parameters = {
    retention_ms: lowered("retention.ms"),
    retention_bytes: lowered("retention.bytes"),
    remote: before("remote.storage.enable") === "true" && after("remote.storage.enable") !== "true",
    compact: newPolicies.includes("compact") && !oldPolicies.includes("compact"),
  };
  const deletes = parameters.retention_ms || parameters.retention_bytes || parameters.remote;
  if (!deletes && !parameters.compact) return null;
  return withEstimate(name, parameters, (estimate) => [
    deletes && deletionEffect(estimate, parameters.retention_bytes !== null),
    parameters.compact && compactionEffect(estimate),
  ]);
}

function openRetentionDialog(page, name, configs) {
  const [time, bytes] = [configs["retention.ms"], configs["retention.bytes"]];
  const policy = policies(configs["cleanup.policy"].value).join();
  const changes = (values) => changedValues(configs, {
    "cleanup.policy": values.policy === policy ? configs["cleanup.policy"].value : values.policy,
    "retention.ms": readQuantity(time, values),
    "retention.bytes": readQuantity(bytes, values),
  });
  openDialog(page, {
    title: `Edit the retention of ${name}`,
    action: "Save",
    wide: true,
    fields: (values) => [
      field("Cleanup policy", select(policy ? POLICIES : [["", "Keep all records"], ...POLICIES], { name: "policy", value: policy }),
        !(values.policy ?? policy).includes("delete") && "This policy ignores the retention time and size."),
      quantityField("Retention time", time, values, "Records older than this are deleted."),
      quantityField("Retention size", bytes, values, "The oldest records are deleted when a partition grows beyond this size."),
    ],
    review: async (values) => [changeTable(configs, changes(values)), await changeEffect(name, configs, changes(values))],
    submit: async (values) => {
      await saveConfigs(name, changes(values));
      return `Changed the retention of ${name}.`;
    },
  });
}

function retentionCard(page, name, configs) {
  const figure = (label, config, text) => h("div", null,
    h("dt", null, label), h("dd", null, h("strong", null, text), badge(config.source, config.is_overridden ? "info" : null)));
  const [policy, time, bytes] = ["cleanup.policy", "retention.ms", "retention.bytes"].map((key) => configs[key]);
  const edit = button("Edit retention", { icon: "Pencil", small: true, onclick: () => openRetentionDialog(page, name, configs) });
  const isMirrored = [policy, time, bytes].some((config) => config.is_mirrored);
  return card({ title: "Retention", actions: !isMirrored && mayChangeTopic(page, name, "ALTER_CONFIGS") && edit },
    h("dl.figures", null,
      figure("Cleanup policy", policy, policies(policy.value).join(", ") || "none"),
      figure("Retention time", time, formatConfig(time)),
      figure("Retention size per partition", bytes, formatConfig(bytes))));
}

export function settingsTab(page, name, state) {
  const table = configTable(page, {
    scope: `topic ${name}`,
    mayEdit: () => mayChangeTopic(page, name, "ALTER_CONFIGS"),
    effect: (changes) => changeEffect(name, byName(state.configs), changes),
    save: (changes) => saveConfigs(name, changes),
  });
  return () => {
    if (state.configsError) return callout("info", `Unavailable: ${state.configsError}.`);
    return state.configs ? [retentionCard(page, name, byName(state.configs)), table(state.configs)] : loading(page);
  };
}
