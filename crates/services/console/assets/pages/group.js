// Consumer group page: lag, members, rebalance history and offset reset.

import { get, path, post, remove } from "../lib/api.js";
import { DURATION_STEPS, chart } from "../lib/chart.js";
import { openDialog } from "../lib/dialog.js";
import { h, table } from "../lib/dom.js";
import { count, duration, plural, time, formatLag } from "../lib/format.js";

/** Labels for the partition states that the server reports. */
const STATE_LABELS = {
  nothing_committed: "no committed offset",
  negative_offset: "negative offset",
  past_end: "offset out of range",
  unreachable: "leader unavailable",
};

const STATE_DESCRIPTIONS = {
  committed: "",
  nothing_committed: "No offset is committed. Lag is counted from the log start offset.",
  negative_offset: "The committed offset is negative. The consumer's auto.offset.reset determines where it starts.",
  past_end: "The committed offset is beyond the log end offset.",
  unreachable: "The partition leader is not responding.",
};

export function group(page) {
  const [, name] = page.parts;
  const state = { group: null, reset: null, undo: null, statusMessage: null };
  const load = async () => {
    state.group = await get(path("api", "groups", name), { since: 86400000 }, page.signal);
  };
  page.every(5000, load);
  const set = (changes) => {
    Object.assign(state, changes);
    page.update();
  };
  const list = table(page, {
    label: "Partitions",
    id: (item) => `${item.topic} ${item.partition}`,
    sortColumn: 2,
    descending: true,
    empty: "The group has no members and no committed offsets.",
    columns: [
      { name: "Topic", sortBy: (item) => item.topic, render: (item) => [h("a", { href: path("topics", item.topic) }, item.topic), item.state !== "committed" && h("span.tag", { title: STATE_DESCRIPTIONS[item.state] }, STATE_LABELS[item.state] ?? item.state.replaceAll("_", " "))] },
      { name: "Partition", kind: "number", width: "6.5rem", sortBy: (item) => item.partition, render: (item) => String(item.partition) },
      { name: "Lag", kind: "number", width: "8rem", sortBy: (item) => item.records, render: formatLag },
      { name: "Time lag", kind: "number", width: "8rem", sortBy: (item) => item.seconds, render: (item) => duration(item.seconds) },
      { name: "Lost", kind: "number wide", width: "6rem", sortBy: (item) => item.lost, render: (item) => (item.lost ? h("span.warn", { title: "Records deleted before the group consumed them" }, count(item.lost)) : "") },
      { name: "Committed", kind: "number wide", width: "9rem", sortBy: (item) => item.committed, render: (item) => count(item.committed) },
      { name: "End offset", kind: "number wide", width: "9rem", sortBy: (item) => item.log_end, render: (item) => count(item.log_end) },
      { name: "Consumer", kind: "wide", render: (item) => item.member && h("span.muted", { title: item.member }, clientOf(state.group, item.member)) },
    ],
  });
  const confirmDeletion = () => openDialog(page, {
    title: `Delete group ${name}?`,
    action: "Delete",
    danger: true,
    confirmName: name,
    submit: async () => {
      await remove(path("api", "groups", name));
      page.go("/groups");
      return `Deleted group ${name}.`;
    },
  });
  const view = () => {
    const { group: data } = state;
    const head = h("div.head", null, h("h1", null, name), data && h("span.muted", null, `${data.type} group, ${data.state}, ${plural(data.members.length, "member")}`),
      data && !page.session?.read_only && h("button", { type: "button", onclick: openResetDialog }, "Reset offsets"),
      data?.members.length === 0 && !page.session?.read_only && h("button", { type: "button", onclick: confirmDeletion }, "Delete"));
    if (!data) return [head, h("p.muted", null, page.errorMessage ? "No data available." : "Loading …")];
    return [head,
      state.statusMessage && h("p.success", { role: "status" }, state.statusMessage, state.undo && h("button.muted", { type: "button", onclick: undoReset }, "Undo")),
      lagSummary(data.lag), history(data.lag),
      h("h2", null, "Partitions"), list.view(data.lag.partitions),
      h("h2", null, "Members"), members(data.members),
      h("h2", null, "Rebalances"), rebalances(data.rebalances),
      state.reset && resetDialog()];
  };

  /** Opens the reset dialog with a preview of the most common reset: back one hour on all topics. */
  const openResetDialog = () => {
    set({ reset: { errorMessage: null, plan: null } });
    previewReset("ago", "60", []);
  };
  const plan = (event) => {
    event.preventDefault();
    const fields = new FormData(event.target);
    previewReset(fields.get("to"), fields.get("value"), fields.get("topics").split(/[\s,]+/).filter(Boolean));
  };
  async function previewReset(kind, value, topics) {
    const to = { earliest: "earliest", latest: "latest", ago: { time: Date.now() - Number(value) * 60000 }, time: { time: new Date(value).getTime() }, offset: { offset: Number(value) }, shift: { shift: Number(value) }, group: { group: value } }[kind];
    try {
      const data = await post(path("api", "groups", name, "plan"), { to, topics: topics.length ? topics : null });
      set({ reset: { ...state.reset, plan: data, errorMessage: null } });
    } catch (error) {
      set({ reset: { ...state.reset, plan: null, errorMessage: error.message } });
    }
  }
  async function applyReset() {
    const moves = state.reset.plan.moves.filter((item) => item.to !== null && item.to !== item.from);
    try {
      await post(path("api", "groups", name, "offsets"), { offsets: moves.map(({ topic, partition, to }) => ({ topic, partition, to })) });
      const undo = moves.map(({ topic, partition, from }) => ({ topic, partition, to: from }));
      set({ reset: null, undo, statusMessage: `Offsets were reset for ${plural(moves.length, "partition")}. ` });
      page.attempt(load);
    } catch (error) {
      set({ reset: { ...state.reset, errorMessage: error.message } });
    }
  }
  async function undoReset() {
    try {
      await post(path("api", "groups", name, "offsets"), { offsets: state.undo });
      set({ undo: null, statusMessage: "The previous offsets were restored." });
      page.attempt(load);
    } catch (error) {
      set({ statusMessage: `Failed to restore the previous offsets: ${error.message}. ` });
    }
  }
  const RESET_MODES = [["ago", "Minutes ago", "number"], ["time", "Timestamp", "datetime-local"], ["earliest", "Earliest"], ["latest", "Latest"], ["offset", "Specific offset", "number"], ["shift", "Shift by (negative to rewind)", "number"], ["group", "Another group's offsets", "text"]];
  const resetDialog = () => {
    const { plan: planned, errorMessage, mode = "ago" } = state.reset;
    const type = RESET_MODES.find(([key]) => key === mode)[2];
    const changed = planned?.moves.filter((item) => item.to !== null && item.to !== item.from) ?? [];
    const replayed = changed.reduce((sum, item) => sum + Math.max(0, (item.from ?? item.to) - item.to), 0);
    const skipped = changed.reduce((sum, item) => sum + Math.max(0, item.to - (item.from ?? item.to)), 0);
    const selectMode = (event) => set({ reset: { mode: event.target.value, plan: null, errorMessage: null } });
    return h("dialog.wide-dialog", { "aria-labelledby": "move", onclose: () => set({ reset: null }) },
      h("form", { onsubmit: plan }, h("h2", { id: "move" }, `Reset offsets of ${name}`),
        h("div.tools", null,
          h("label", null, "Reset to", h("select", { name: "to", value: mode, onchange: selectMode }, RESET_MODES.map(([key, title]) => h("option", { value: key }, title)))),
          type && h("label", { "data-key": mode }, "Value", h("input", { name: "value", type, required: true, step: type === "datetime-local" ? 1 : null, value: mode === "ago" ? "60" : "" })),
          h("label", null, "Topics", h("input", { name: "topics", placeholder: "All consumed topics" }))),
        h("div.buttons", null, h("button", null, "Preview"))),
      planned && [
        h("p", { role: "status" }, changed.length === 0 ? "No offsets will change." : `${plural(changed.length, "partition")} will be reset: ${count(replayed)} records will be consumed again and ${count(skipped)} skipped.`),
        h("div.scroller.compact", { tabindex: 0, role: "region", "aria-label": "Plan" }, h("table.rows", null,
          h("thead", null, h("tr", null, ["Partition", "Current offset", "New offset"].map((title, index) => h("th", { scope: "col", class: index ? "number" : null }, title)))),
          h("tbody", null, planned.moves.map((item) => h("tr", { "data-key": `${item.topic} ${item.partition}` }, h("td", null, `${item.topic}-${item.partition}`), h("td.number", null, count(item.from)), h("td.number", null, item.to === item.from ? h("span.muted", null, "unchanged") : count(item.to))))))),
        planned.error_message && h("p.bad", null, `Cannot reset offsets: ${planned.error_message}.`)],
      h("p.bad", { role: "alert" }, errorMessage),
      h("div.buttons", null, planned && changed.length > 0 && !planned.error_message && h("button.primary", { type: "button", onclick: applyReset }, "Apply reset"),
        h("button", { type: "button", onclick: () => set({ reset: null }) }, "Cancel")));
  };
  return { title: name, view };
}

const clientOf = (group, id) => group.members.find((member) => member.id === id)?.client ?? id;

/** Renders a summary of the group's lag. */
function lagSummary(lag) {
  const slowest = lag.most_lagging;
  const first = lag.records === null ? "Lag is unknown."
    : lag.records === 0 ? "No lag: the group is caught up."
      : `Lag: ${lag.is_upper_bound ? "at most " : ""}${plural(lag.records, "record")}${lag.seconds === null ? "" : `; time lag ${duration(lag.seconds)}`}${lag.trend && lag.trend.state !== "unknown" ? `; ${lag.trend.text}` : ""}.`;
  return h("div.lag-summary", null, h("p.large", null, first),
    slowest && lag.records > 0 && h("p", null, `Most lag: partition ${slowest.topic}-${slowest.partition} (${slowest.member ? `consumer ${slowest.member}` : "no consumer assigned"})`),
    lag.lost > 0 && h("p.warn", null, `${plural(lag.lost, "record")} were deleted before the group consumed them.`),
    lag.in_transactions > 0 && h("p.muted", null, `Open transactions contain another ${plural(lag.in_transactions, "record")}.`),
    lag.trend === null && h("p.muted", null, "This broker does not track consumer lag. Lag is calculated from offsets, so it includes transaction markers and records removed by compaction. No history is available."));
}

function history(lag) {
  const topicSeries = lag.history.filter((item) => item.partition === null);
  return topicSeries.map((item) => h("div", { "data-key": item.topic }, chart({ title: `${item.topic}: time lag`, times: item.seconds.map((_, index) => item.from_ms + index * item.step_ms), series: [{ label: "Time lag", values: item.seconds }], format: duration, steps: DURATION_STEPS })));
}

function members(all) {
  if (!all.length) return h("p.muted", null, "No active members.");
  const formatAssignment = (partitions) => (partitions ? Object.entries(partitions).map(([topic, numbers]) => `${topic} ${ranges(numbers)}`).join(", ") : "");
  return h("div.scroller.compact", { tabindex: 0, role: "region", "aria-label": "Members" }, h("table.rows", null,
    h("thead", null, h("tr", null, ["Client ID", "Host", "Assigned partitions"].map((title) => h("th", { scope: "col" }, title)))),
    h("tbody", null, all.map((item) => h("tr", { "data-key": item.id }, h("td", { title: item.id }, item.client, item.instance && h("span.tag", { title: "Static member (group.instance.id)" }, item.instance)), h("td", null, item.host), h("td", null, formatAssignment(item.partitions) || h("em", null, "none")))))));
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

function rebalances(all) {
  if (all === null) return h("p.muted", null, "Rebalance history is unavailable: Apache Kafka brokers do not record it.");
  if (!all.length) return h("p.muted", null, "No rebalances since the group coordinator started.");
  return h("ol.rebalances", null, all.slice(0, 10).map((item) => h("li", { "data-key": String(item.started_ms) },
    h("p", null, h("strong", null, time(item.started_ms, false)), ` ${item.took_ms === null ? "rebalance in progress" : item.is_rebalance === false ? "no rebalance" : `${plural(item.members, "member")}, took ${count(item.took_ms)} ms`}`),
    h("ul", null, (item.events ?? []).map((event) => h("li", null, h("span.muted", null, time(event.at_ms)), ` ${event.description}`))))));
}
