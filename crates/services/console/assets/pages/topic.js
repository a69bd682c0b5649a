// Topic page: its header and key figures, and the Partitions and Consumers tabs.

import { buildUrl, get, path, post, remove } from "../lib/api.js";
import { openDialog } from "../lib/dialog.js";
import { h, table } from "../lib/dom.js";
import { UNKNOWN, count, duration, formatLag, plural, size } from "../lib/format.js";
import { stateBadge } from "../lib/lag.js";
import { nameCell } from "../lib/names.js";
import { mayChangeCluster, mayChangeTopic } from "../lib/permissions.js";
import { badge, button, callout, card, details, emptyState, field, loading, pageHeader, tabs } from "../lib/ui.js";
import { byName } from "./configs.js";
import { openMoveDialog } from "./reassignments.js";
import { records } from "./topic-records.js";
import {
  formatConfig, groupTable, isActive, openTrimDialog, policies, settingsTab, withEstimate,
} from "./topic-settings.js";
import { tiersTab } from "./topic-tiers.js";

const TABS = [
  ["", "Records", records],
  ["partitions", "Partitions", partitionsTab],
  ["consumers", "Consumers", consumersTab],
  ["settings", "Configuration", settingsTab],
  ["tiers", "Tiered storage", tiersTab],
];

export function topic(page) {
  const name = page.parts[1];
  const current = TABS.find(([key]) => key === page.parts[2]) ?? TABS[0];
  const state = { topic: null, configs: null, configsError: null, mirror: null, isMissing: false, onTrimmed: null };
  page.every(5000, async () => {
    const loaded = await get(path("api", "topics", name), {}, page.signal).catch((error) => {
      if (error.status !== 404) throw error;
    });
    state.isMissing = !loaded;
    if (!loaded) return;

    state.topic = loaded;
    state.configsError = state.topic.configs.error_message ?? null;
    state.configs = state.configsError ? null : state.topic.configs;
    state.mirror = state.configs?.find((config) => config.name === "thalweg.mirror.name")?.value ?? null;
  });
  const content = current[2](page, name, state);
  const confirmDeletion = () => openDeletionDialog(page, state.topic, state.mirror);
  const trim = () => openTrimDialog(page, state.topic, () => state.onTrimmed?.());
  const actions = () => [
    !state.mirror && mayChangeTopic(page, name, "ALTER")
      && button("Add partitions", { icon: "Plus", onclick: () => openPartitionsDialog(page, state.topic) }),
    canTrim(state) && mayChangeTopic(page, name, "DELETE")
      && button("Delete old records", { icon: "History", onclick: trim }),
    mayChangeTopic(page, name, "DELETE")
      && button("Delete topic", { kind: "danger", icon: "Trash2", onclick: confirmDeletion }),
  ];
  const view = () => [
    pageHeader({
      title: name,
      parent: { label: "Topics", href: "/topics" },
      badges: state.topic && badges(state),
      actions: state.topic && actions(),
    }),
    mirrorNotice(name, state.mirror),
    keyFigures(state),
    tabs("Topic tabs",
      TABS.map(([key, label]) => ({ label, href: key ? path("topics", name, key) : path("topics", name), current: key === current[0] }))),
    content(),
  ];
  return { title: name, view: () => (state.isMissing ? missingTopic(name) : view()) };
}

function missingTopic(name) {
  const text = "Check its name. It may have been deleted.";
  return [
    pageHeader({ title: name, parent: { label: "Topics", href: "/topics" } }),
    card({}, emptyState({ icon: "Search", title: "This topic does not exist", text })),
  ];
}

/** Returns whether brokers may accept the deletion of old records. They refuse it in a topic that is only compacted. */
function canTrim({ mirror, configs }) {
  const policy = configs?.find(({ name }) => name === "cleanup.policy")?.value;
  return !mirror && policy?.trim() !== "compact";
}

/** Explains why a mirrored topic is read-only. The container always exists, so that the tab below it keeps its input. */
function mirrorNotice(name, mirror) {
  return h("div", { hidden: !mirror }, mirror && callout("info", h("strong", null, "This topic is read-only."),
    " Mirror ", h("a", { href: buildUrl(path("mirrors", mirror), { topic: name }) }, mirror), " copies its records, partitions and configs from another cluster."));
}

function badges({ topic, configs }) {
  const value = (key) => configs?.find((config) => config.name === key)?.value ?? "";
  const offline = topic.partitions.filter((item) => item.leader === null).length;
  const underReplicated = topic.partitions.filter((item) => item.leader !== null && item.in_sync.length < item.replicas.length).length;
  return [
    offline > 0 && badge(`${count(offline)} offline`, "bad"),
    underReplicated > 0 && badge(`${count(underReplicated)} under-replicated`, "warn"),
    offline + underReplicated === 0 && badge("Healthy", "good"),
    topic.is_internal && badge("internal"),
    policies(value("cleanup.policy")).includes("compact") && badge("compacted", "info"),
    isTiered(configs) && badge("tiered", "info"),
    topic.has_hidden && badge("masked fields", null, "The console was started with --console-hide"),
  ];
}

const isTiered = (configs) => configs?.some(({ name, value }) => name === "remote.storage.enable" && value === "true");
const recordCount = (partition) => (partition.end === null ? null : Number(partition.end) - Number(partition.start));

function retention(configs) {
  if (!policies(configs["cleanup.policy"].value).includes("delete")) return "Unlimited";
  const limits = [configs["retention.ms"], configs["retention.bytes"]].filter(({ value }) => Number(value) >= 0);
  return limits.map(formatConfig).join(" or ") || "Unlimited";
}

function keyFigures({ topic, configs }) {
  const sum = (value) => {
    const known = (topic?.partitions ?? []).map(value).filter((number) => number !== null);
    return known.length ? known.reduce((total, number) => total + number) : null;
  };
  const figure = (label, value, title) => h("div", { title }, h("dt", null, label), h("dd", null, h("strong", null, value ?? UNKNOWN)));
  return h("dl.figures.card", null,
    figure("Records", count(sum(recordCount)), "Counted as offsets, which includes transaction markers and records removed by compaction"),
    figure(isTiered(configs) ? "Local size" : "Size", size(sum((item) => item.bytes)), `One replica on disk; all replicas take ${size(topic?.all_replicas_bytes)}`),
    figure("Partitions", count(topic?.partitions.length)),
    figure("Replication factor", topic && count(topic.partitions.reduce((least, item) => Math.min(least, item.replicas.length), Infinity))),
    figure("Retention", configs && retention(byName(configs))));
}

function openPartitionsDialog(page, { name, partitions }) {
  const send = (values, validateOnly) =>
    post(path("api", "topics", name, "partitions"), { count: Number(values.count), validate_only: validateOnly });
  const gcd = (a, b) => (b ? gcd(b, a % b) : a);
  // A key stays if its hash has the same remainder for both counts, which holds for gcd / new count of all hashes.
  const movedPercent = (total) => Math.round(100 * (1 - gcd(total, partitions.length) / total));
  openDialog(page, {
    title: `Add partitions to ${name}`,
    action: "Add partitions",
    fields: () => field("New partition count",
      h("input", { name: "count", type: "number", min: partitions.length + 1, required: true, autofocus: true, value: partitions.length + 1 }),
      `The topic has ${plural(partitions.length, "partition")}.`),
    review: async (values) => {
      await send(values, true);
      return [
        `The partition count rises from ${partitions.length} to ${values.count}. You cannot lower it again.`,
        callout("warn", h("strong", null, `About ${movedPercent(Number(values.count))}% of keys will move to another partition.`),
          " Existing records stay where they are, so consumers can read the records of a key out of order, and joins by key can miss matches."),
      ];
    },
    submit: async (values) => {
      await send(values, false);
      return `${name} now has ${values.count} partitions.`;
    },
  });
}

function openDeletionDialog(page, { name, partitions, is_internal: isInternal }, mirror) {
  const effect = ({ records: total, bytes, groups }) => {
    const active = groups.filter(isActive).length;
    return [
      details([["Records", count(total)], ["Size", size(bytes)], ["Partitions", count(partitions.length)]]),
      active > 0 && callout("warn", `${plural(active, "active consumer group has", "active consumer groups have")} offsets in this topic.`),
      groupTable(groups, "lag"),
    ];
  };
  openDialog(page, {
    title: `Delete topic ${name}?`,
    action: "Delete",
    danger: true,
    confirmName: name,
    review: async () => [
      callout("bad", "This deletes the topic with all of its records and committed offsets.",
        isInternal && " It is an internal topic, which a service depends on."),
      mirror && callout("info", `Mirror ${mirror} will copy the topic again if the source has it, unless you exclude it from the mirror.`),
      await withEstimate(name, { all: true }, effect),
    ],
    submit: async () => {
      await remove(path("api", "topics", name));
      page.go("/topics");
      return `Deleted topic ${name}.`;
    },
  });
}

function partitionsTab(page, name, state) {
  let selected = null;
  // One job serves all rows, so that a later success clears the page's error message.
  const openMove = async () => openMoveDialog(page, name, selected, (await get("/api/cluster", {}, page.signal)).brokers);
  const move = (item) => {
    selected = item;
    page.attempt(openMove);
  };
  const replica = (item, id) => (item.in_sync.includes(id) ? badge(String(id), null, "In sync") : badge(`${id} (out of sync)`, "warn"));
  const leader = (item) => (item.leader === null ? badge("none", "bad")
    : [h("span", null, `Broker ${item.leader}`), item.leader !== item.replicas[0] && badge("not preferred")]);
  const moveButton = (item) => mayChangeCluster(page, "ALTER")
    && button(`Move partition ${item.partition}`, { icon: "ArrowLeftRight", iconOnly: true, small: true, onclick: () => move(item) });
  const list = table(page, {
    label: "Partitions",
    id: (item) => String(item.partition),
    columns: [
      { name: "Partition", sortBy: (item) => item.partition, render: (item) => String(item.partition), width: "6.5rem" },
      { name: "Leader", kind: "wide", sortBy: (item) => item.leader, render: leader, width: "13.5rem" },
      { name: "Replicas", render: (item) => item.replicas.map((id) => replica(item, id)), width: "13rem" },
      { name: "Start offset", kind: "number wide", sortBy: (item) => Number(item.start), render: (item) => count(item.start) },
      { name: "End offset", kind: "number wide", sortBy: (item) => Number(item.end), render: (item) => count(item.end) },
      { name: "Records", kind: "number wide", sortBy: recordCount, render: (item) => count(recordCount(item)) },
      { name: "Size", kind: "number wide", sortBy: (item) => item.bytes, render: (item) => size(item.bytes) },
      { name: "Move", kind: "row-actions", render: moveButton, width: "5rem" },
    ],
  });
  return () => (state.topic ? list.view(state.topic.partitions) : loading(page));
}

function consumersTab(page, name) {
  let groups = null;
  page.every(5000, async () => {
    groups = (await get(path("api", "topics", name, "consumers"), {}, page.signal)).groups;
  });
  const list = table(page, {
    label: "Consumer groups",
    id: (group) => group.id,
    sortColumn: 3,
    descending: true,
    empty: () =>
      emptyState({ icon: "Users", title: "No consumer groups", text: "A group appears here after it has committed an offset for this topic." }),
    columns: [
      { name: "Group", sortBy: (group) => group.id, render: ({ id }) => nameCell(path("groups", id), id), width: "40%" },
      { name: "State", kind: "wide", sortBy: (group) => group.state, render: (group) => stateBadge(group.state) },
      { name: "Type", kind: "wide", sortBy: (group) => group.type, render: (group) => group.type },
      { name: "Lag", kind: "number", sortBy: (group) => group.lag.records, render: (group) => formatLag(group.lag) },
      { name: "Time lag", kind: "number", sortBy: (group) => group.lag.seconds, render: (group) => duration(group.lag.seconds) },
    ],
  });
  return () => (groups ? list.view(groups) : loading(page));
}
