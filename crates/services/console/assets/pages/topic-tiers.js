// The Tiered storage tab of a topic.

import { get, path } from "../lib/api.js";
import { openDialog } from "../lib/dialog.js";
import { h } from "../lib/dom.js";
import { UNKNOWN, count, size } from "../lib/format.js";
import { mayChangeTopic } from "../lib/permissions.js";
import { badge, button, callout, card, emptyState, field, loading, select, simpleTable, stats } from "../lib/ui.js";
import { byName, changeTable, changedValues, quantityField, readQuantity } from "./configs.js";
import { changeEffect, formatConfig, policies, saveConfigs } from "./topic-settings.js";

const LOCAL_RETENTION = ["local.retention.ms", "local.retention.bytes"];

export function tiersTab(page, name, state) {
  let tiers = null;
  page.every(10000, async () => {
    tiers = await get(path("api", "topics", name, "tiers"), {}, page.signal);
  });
  return () => {
    if (!tiers || !state.configs) return loading(page);
    const configs = byName(state.configs);
    return tiers.is_enabled ? enabledView(page, name, configs, tiers) : card({}, disabledView(page, name, configs, tiers));
  };
}

function disabledView(page, name, configs, tiers) {
  if (tiers.is_available === false) {
    const text = "To keep old records in object storage, configure a store and set remote.log.storage.system.enable=true on every broker.";
    return emptyState({ icon: "Cloud", title: "This cluster has no tiered storage", text });
  }
  const title = "Tiered storage is disabled for this topic";
  if (policies(configs["cleanup.policy"].value).includes("compact")) {
    return emptyState({ icon: "Cloud", title, text: "A compacted topic cannot use tiered storage." });
  }
  const enable = button("Enable tiered storage", { kind: "primary", icon: "Cloud", onclick: () => openEnableDialog(page, name, configs) });
  const text = "With tiered storage, brokers upload closed segments to object storage and keep only recent records on their disks.";
  return emptyState({ icon: "Cloud", title, text, action: mayChangeTopic(page, name, "ALTER_CONFIGS") && enable });
}

function enabledView(page, name, configs, { partitions, remote }) {
  const sum = (key) => (partitions.some((item) => item[key] === null) ? null : partitions.reduce((total, item) => total + item[key], 0));
  const isPaused = configs["remote.log.copy.disable"]?.value === "true";
  const [time, bytes] = LOCAL_RETENTION.map((key) => formatConfig(configs[key]));
  const actions = mayChangeTopic(page, name, "ALTER_CONFIGS") && [
    isPaused ? button("Resume uploads", { icon: "Play", small: true, onclick: () => openEnableDialog(page, name, configs) })
      : button("Edit local retention", { icon: "Pencil", small: true, onclick: () => openEnableDialog(page, name, configs) }),
    button("Disable", { kind: "danger", icon: "X", small: true, onclick: () => openDisableDialog(page, name, configs) }),
  ];
  const range = (first, last) => (first === null || last === null || Number(last) < Number(first) ? UNKNOWN : `${count(first)} to ${count(last)}`);
  return [
    remote.error_message && callout("info", `The remote size is unavailable: ${remote.error_message}.`),
    card({
      title: "Tiered storage",
      subtitle: `Local retention time: ${time} · Local retention size: ${bytes}`,
      actions: [isPaused ? badge("Uploads stopped", "warn") : badge("Enabled", "good"), actions],
    },
    stats([
      { label: "Remote size", value: size(remote.bytes), hint: "In object storage" },
      { label: "Local size", value: size(sum("local_bytes")), hint: "On the leaders' disks" },
      { label: "Upload lag", value: count(sum("upload_lag")), hint: "Records not uploaded, including the active segments" },
    ]),
    simpleTable({
      label: "Storage by partition",
      rows: partitions,
      columns: [
        { name: "Partition", render: (item) => String(item.partition) },
        { name: "Remote offsets", kind: "number wide", render: (item) => range(item.start, item.last_uploaded) },
        { name: "Remote size", kind: "number", render: (item) => size(item.remote_bytes) },
        { name: "Local offsets", kind: "number wide", render: (item) => range(item.local_start, item.end === null ? null : item.end - 1) },
        { name: "Local size", kind: "number", render: (item) => size(item.local_bytes) },
        { name: "Upload lag", kind: "number wide", render: (item) => count(item.upload_lag) },
      ],
    })),
  ];
}

/** Opens the dialog that sets the local retention, and enables tiered storage and uploads if they are disabled. */
function openEnableDialog(page, name, configs) {
  const [time, bytes] = LOCAL_RETENTION.map((key) => configs[key]);
  const isEnabled = configs["remote.storage.enable"].value === "true";
  const changes = (values) => changedValues(configs, {
    "remote.storage.enable": "true",
    ...(configs["remote.log.copy.disable"] && { "remote.log.copy.disable": "false" }),
    [time.name]: readQuantity(time, values),
    [bytes.name]: readQuantity(bytes, values),
  });
  openDialog(page, {
    title: isEnabled ? `Tiered storage of ${name}` : `Enable tiered storage for ${name}`,
    action: isEnabled ? "Save" : "Enable",
    wide: true,
    fields: (values) => [
      quantityField("Local retention time", time, values, "Uploaded records older than this are removed from the brokers' disks."),
      quantityField("Local retention size", bytes, values, "Uploaded records are removed from disk when a partition grows beyond this size."),
    ],
    review: async (values) => [
      changeTable(configs, changes(values)),
      callout("info", "No records are lost: a segment leaves the brokers' disks only after its upload. Reading it from object storage is slower."),
    ],
    submit: async (values) => {
      await saveConfigs(name, changes(values));
      return isEnabled ? `Changed the tiered storage of ${name}.` : `Enabled tiered storage for ${name}.`;
    },
  });
}

function openDisableDialog(page, name, configs) {
  const changes = ({ data }) => changedValues(configs, data === "delete"
    ? { "remote.storage.enable": "false", "remote.log.delete.on.disable": "true" }
    // Kafka requires the local retention to equal the total retention while uploads are stopped.
    : { "remote.log.copy.disable": "true", "local.retention.ms": "-2", "local.retention.bytes": "-2" });
  openDialog(page, {
    title: `Disable tiered storage for ${name}`,
    action: "Disable",
    danger: true,
    wide: true,
    fields: () => field("Remote data", select([["keep", "Keep it readable, and only stop uploading"], ["delete", "Delete it"]], { name: "data" })),
    review: async (values) => [
      changeTable(configs, changes(values)),
      await changeEffect(name, configs, changes(values)),
      h("p", null, "New records stay on the brokers' disks for the topic's total retention, so make sure that they have enough space."),
    ],
    submit: async (values) => {
      await saveConfigs(name, changes(values));
      return values.data === "delete" ? `Disabled tiered storage for ${name}.` : `Stopped the uploads of ${name}.`;
    },
  });
}
