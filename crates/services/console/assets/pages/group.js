// Consumer group page: lag, members, rebalance history and offset reset.

import { get, path } from "../lib/api.js";
import { COUNT_STEPS, DURATION_STEPS, chart, hasData } from "../lib/chart.js";
import { openDialog } from "../lib/dialog.js";
import { h, table } from "../lib/dom.js";
import { count, duration, formatLag, formatTimeLag, plural, time } from "../lib/format.js";
import { FAR_BEHIND_SECONDS, lagBadge, lagTone, stateBadge } from "../lib/lag.js";
import { clippedName, nameCell, wrappedName } from "../lib/names.js";
import { mayChangeGroup } from "../lib/permissions.js";
import { badge, button, callout, card, emptyState, grid, loading, pageHeader, segmented, simpleTable, stats } from "../lib/ui.js";
import { openDeleteDialog, openResetDialog, undoNote } from "./group-actions.js";

const PERIODS = { "1h": 3_600_000, "6h": 21_600_000, "24h": 86_400_000, "7d": 604_800_000, "30d": 2_592_000_000 };
const DEFAULT_PERIOD = "1h";
/** The number of topics that have a line in the lag charts. */
const CHART_TOPICS_MAX = 6;
const REBALANCES_MAX = 10;

/** Labels for the partition states that the server reports. */
const STATE_LABELS = {
  nothing_committed: "no committed offset",
  negative_offset: "negative offset",
  past_end: "offset out of range",
  unreachable: "leader unavailable",
  deleted: "deleted",
  unauthorized: "no access",
};

const STATE_DESCRIPTIONS = {
  committed: "",
  nothing_committed: "No offset is committed. Lag is counted from the log start offset.",
  negative_offset: "The committed offset is negative. The consumer's auto.offset.reset determines where it starts.",
  past_end: "The committed offset is beyond the log end offset.",
  unreachable: "The partition leader is not responding.",
  deleted: "The partition no longer exists.",
  unauthorized: "You may not describe the topic.",
};

export function group(page) {
  const [, name] = page.parts;
  const state = { group: null };
  const period = () => (Object.hasOwn(PERIODS, page.query.get("period")) ? page.query.get("period") : DEFAULT_PERIOD);
  const load = async () => {
    state.group = await get(path("api", "groups", name), { since: PERIODS[period()] }, page.signal);
  };
  page.every(5000, load);
  const selectPeriod = (value) => {
    page.setQuery({ period: value !== DEFAULT_PERIOD && value }, { replace: true });
    page.attempt(load);
  };
  const partitions = partitionTable(page, () => state.group);
  const reset = () => openResetDialog(page, name);
  const actions = (data) => {
    const confirmDeletion = () => openDeleteDialog(page, data);
    const whenEmpty = data.members.length > 0 ? { disabled: true, title: "Stop the group's consumers first" } : {};
    return [
      data.lag.trend && segmented("Time range", Object.keys(PERIODS).map((value) => [value, value]), period(), selectPeriod),
      mayChangeGroup(page, name, "READ")
        && button("Reset offsets", { icon: "RotateCcw", onclick: reset, ...whenEmpty }),
      mayChangeGroup(page, name, "DELETE")
        && button("Delete", { kind: "danger", icon: "Trash2", onclick: confirmDeletion, ...whenEmpty }),
    ];
  };
  const view = () => {
    const { group: data } = state;
    const header = pageHeader({
      title: name,
      parent: { label: "Consumer groups", href: "/groups" },
      badges: data && [stateBadge(data.state), lagBadge(data.lag)],
      actions: data && actions(data),
    });
    if (!data) return [header, loading(page)];
    return [
      header,
      undoNote(page, name),
      keyFigures(data),
      lagNotes(data),
      data.lag.trend && lagCharts(data.lag.history),
      card({ title: "Partitions", flush: true }, partitions.view(data.lag.partitions)),
      grid(card({ title: "Members", flush: true }, members(data)), card({ title: "Rebalances", flush: true }, rebalances(data.rebalances))),
    ];
  };
  return { title: name, view };
}

const clientOf = (data, id) => data.members.find((member) => member.id === id)?.client ?? id;

function partitionTable(page, currentGroup) {
  const topic = (item) => nameCell(path("topics", item.topic), item.topic,
    item.state !== "committed" && badge(STATE_LABELS[item.state] ?? item.state, "warn", STATE_DESCRIPTIONS[item.state]),
    item.lost > 0 && badge(`${count(item.lost)} lost`, "bad", "Records deleted before the group consumed them"));
  const consumer = ({ member }) =>
    (member ? clippedName(clientOf(currentGroup(), member), member) : h("span.muted", null, "Unassigned"));
  return table(page, {
    label: "Partitions",
    id: (item) => `${item.topic} ${item.partition}`,
    sortColumn: 2,
    descending: true,
    empty: () => emptyState({ icon: "Layers", title: "No partitions", text: "The group has no assigned partitions and no committed offsets." }),
    columns: [
      { name: "Topic", sortBy: (item) => item.topic, render: topic },
      { name: "Partition", kind: "number", width: "6.5rem", sortBy: (item) => item.partition, render: (item) => String(item.partition) },
      { name: "Lag", kind: "number", width: "8rem", sortBy: (item) => item.records, render: formatLag },
      { name: "Time lag", kind: "number wide", width: "8rem", sortBy: (item) => item.seconds, render: (item) => duration(item.seconds) },
      { name: "Committed", kind: "number wide", width: "9rem", sortBy: (item) => item.committed, render: (item) => count(item.committed) },
      { name: "End offset", kind: "number wide", width: "9rem", sortBy: (item) => item.log_end, render: (item) => count(item.log_end) },
      { name: "Consumer", kind: "wide", width: "18%", sortBy: (item) => item.member, render: consumer },
    ],
  });
}

function keyFigures(data) {
  const { lag } = data;
  const topics = new Set(lag.partitions.map((partition) => partition.topic));
  return stats([
    { label: "Lag", value: formatLag(lag), hint: "Unread records" },
    { label: "Time lag", value: formatTimeLag(lag), hint: "Oldest unread record", tone: lag.seconds >= FAR_BEHIND_SECONDS ? "warn" : null },
    { label: "Members", value: count(data.members.length), hint: [`${data.type} group`, data.assignor && `${data.assignor} assignor`].filter(Boolean).join(", ") },
    { label: "Partitions", value: count(lag.partitions.length), hint: `In ${plural(topics.size, "topic")}` },
    { label: "Coordinator", value: `Broker ${data.coordinator}`, hint: "Manages this group", href: "/cluster" },
  ]);
}

/** Explains the group's lag, and what the figures leave out. */
function lagNotes(data) {
  const { trend, most_lagging: slowest, lost, unreachable, hidden_topics: hiddenTopics } = data.lag;
  const tone = ["warn", "bad"].includes(lagTone(data.lag)) ? lagTone(data.lag) : "info";
  const consumer = slowest?.member ? `consumer ${clientOf(data, slowest.member)}` : "no consumer assigned";
  return [
    unreachable > 0 && callout("warn", h("strong", null, `The lag in ${plural(unreachable, "partition")} is unknown. `),
      "The totals leave that out. ", h("a", { href: "/cluster" }, "Check the cluster's health"), "."),
    transactionNote(data.lag),
    slowest && callout(tone,
      trend && !["unknown", "blocked"].includes(trend.state) && h("strong", null, `The group ${trend.text}. `),
      `Most lag: partition ${slowest.topic}-${slowest.partition} (${consumer}).`),
    lost > 0 && callout("warn", `Records deleted before the group consumed them: ${count(lost)}.`),
    hiddenTopics > 0 && callout("info", `This page leaves out ${plural(hiddenTopics, "topic")} that you may not describe.`),
    !trend && callout("info", "This broker keeps no lag history. Lag is calculated from offsets, so it can include transaction markers and compacted records."),
  ];
}

function transactionNote({ status, trend, in_transactions: offsets }) {
  const isBlocked = status === "blocked";
  return offsets > 0 && callout(isBlocked ? "bad" : "info",
    isBlocked && h("strong", null, `The group ${trend.text}. `),
    `An open transaction holds back another ${plural(offsets, "offset")} from read_committed consumers. `,
    h("a", { href: "/transactions" }, "See the open transactions"), ".");
}

/** Renders the history of the topics that have had the most lag. */
function lagCharts(history) {
  const peak = (topic) => Math.max(...topic.records);
  const topics = history.filter((series) => series.partition === null).sort((a, b) => peak(b) - peak(a)).slice(0, CHART_TOPICS_MAX);
  const timesOf = (topic) => topic.records.map((_, index) => topic.from_ms + index * topic.step_ms);
  const times = [...new Set(topics.flatMap(timesOf))].sort((a, b) => a - b);
  const series = (field) => topics.map((topic) => ({ label: topic.topic, values: times.map((at) => topic[field][(at - topic.from_ms) / topic.step_ms] ?? null) }));
  if (!hasData(series("records"))) {
    return h("p.muted", null,
      "The charts need more history. Lag is sampled once a minute, and once an hour for ranges above a day.");
  }
  return grid(
    chart({ title: "Lag in records", times, series: series("records"), format: count, steps: COUNT_STEPS }),
    chart({ title: "Time lag", times, series: series("seconds"), format: duration, steps: DURATION_STEPS }));
}

function members(data) {
  const assignment = ({ partitions }) => {
    const topics = Object.entries(partitions ?? {});
    if (!topics.length) return h("span.muted", null, "None");
    return topics.map(([topic, numbers]) => h("p", null, wrappedName(topic), ` ${ranges(numbers)}`));
  };
  const client = (member) => [h("span", { title: member.id }, member.client), member.instance && badge(member.instance, null, "Static member (group.instance.id)")];
  return simpleTable({
    label: "Members",
    rows: data.members,
    id: (member) => member.id,
    empty: emptyState({ icon: "Users", title: "No active members", text: "No consumer is in this group now. Consumers that assign themselves partitions are not members." }),
    columns: [
      { name: "Client ID", render: client },
      { name: "Host", kind: "wide", render: (member) => member.host },
      { name: "Assigned partitions", render: assignment },
    ],
  });
}

/** Formats numbers as ranges, such as `0-3, 7`. */
function ranges(numbers) {
  const sorted = [...numbers].sort((a, b) => a - b);
  const parts = [];
  for (const number of sorted) {
    const last = parts.at(-1);
    if (last && last[1] === number - 1) last[1] = number;
    else parts.push([number, number]);
  }
  return parts.map(([from, to]) => (from === to ? from : `${from}-${to}`)).join(", ");
}

function rebalanceOutcome({ took_ms: millis, is_rebalance: isRebalance, members: memberCount }) {
  if (millis === null) return "rebalance in progress";
  return isRebalance === false ? "no rebalance" : `${plural(memberCount, "member")}, took ${count(millis)} ms`;
}

function rebalances(all) {
  if (all === null) return emptyState({ icon: "History", title: "Rebalance history is unavailable", text: "Apache Kafka brokers do not record it." });
  if (!all.length) return emptyState({ icon: "History", title: "No rebalances", text: "The group has not rebalanced since its coordinator started." });
  const event = ({ at_ms: at, description }) => h("li", null, h("span.muted", null, time(at)), ` ${description}`);
  return h("ol.rebalances", null, all.slice(0, REBALANCES_MAX).map((item) => h("li", { "data-key": String(item.started_ms) },
    h("p", null, h("strong", null, time(item.started_ms, false)), ` ${rebalanceOutcome(item)}`),
    h("ul", null, (item.events ?? []).map(event)))));
}
