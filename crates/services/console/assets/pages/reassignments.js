// Partition reassignments: their progress, balance and drain plans, manual moves and the automatic balancer.

import { get, path, post, remove } from "../lib/api.js";
import { openDialog } from "../lib/dialog.js";
import { h } from "../lib/dom.js";
import { count, plural, size } from "../lib/format.js";
import { wrappedName } from "../lib/names.js";
import { mayChangeBrokerConfigs, mayChangeCluster } from "../lib/permissions.js";
import { badge, bar, button, callout, card, checkbox, details, emptyState, field, grid, icon, loading, select, simpleTable } from "../lib/ui.js";
import { unavailable, withUnit } from "./configs.js";

const MAX_LISTED_MOVES = 200;
const PROGRESS_INTERVAL_MS = 1500;
const PLAN_STATES = { running: ["Running", "info"], completed: ["Completed", "good"], stopped: ["Stopped", "warn"], failed: ["Failed", "bad"] };

const partitionName = (move) => `${move.topic}-${move.partition}`;
const partitionLink = (move) =>
  h("a.row", { href: path("topics", move.topic, "partitions") }, wrappedName(partitionName(move)));
const throttleField = () => field("Throttle (MB/s)",
  h("input", { name: "throttle", type: "number", min: 0.001, step: "any", required: true, value: 50 }),
  "The limit for copying into and out of each broker. Keep it above the rate at which producers write.");

export function reassignmentsTab(page, state) {
  let data = null;
  let timer = null;
  const load = async () => {
    data = await get("/api/cluster/moves", {}, page.signal);
    // Regular polling backs off on a busy cluster, which would freeze the progress bars.
    clearTimeout(timer);
    if (data.moves.length || data.execution?.state === "running") timer = setTimeout(() => page.attempt(load), PROGRESS_INTERVAL_MS);
  };
  page.every(5000, load);
  return () => (data ? [
    data.execution && executionCard(page, data.execution),
    card({ title: "Reassignments in progress", flush: true }, moveTable(page, data)),
    grid(balancerCard(page, data.balancer, state.cluster.brokers), loadCard(state.cluster.brokers)),
  ] : loading(page));
}

function copyProgress({ copied_bytes: copied, total_bytes: total }, label) {
  return [bar(copied, total, label, { isUsage: false }), `${size(copied)} of ${size(total)}`];
}

function executionCard(page, { state, status, progress }) {
  const stop = () => openDialog(page, {
    title: "Stop the plan?",
    action: "Stop plan",
    danger: true,
    review: async () => "The reassignments in progress are canceled, and the data that they have copied is discarded. Completed ones stay.",
    submit: async () => {
      await remove("/api/cluster/execution");
      return "Stopping the plan.";
    },
  });
  const canStop = state === "running" && !page.session.read_only;
  const [done, total] = progress.total_bytes ? [progress.copied_bytes, progress.total_bytes] : [progress.done, progress.partitions];
  const actions = [badge(...PLAN_STATES[state]), canStop && button("Stop", { kind: "danger", icon: "Square", small: true, onclick: stop })];
  return card({ title: "Your latest plan", actions },
    h("div.plan-progress", null, bar(done, total, "Progress of the plan", { isUsage: false })),
    h("p", null, `${count(progress.done)} of ${plural(progress.partitions, "partition")} reassigned`,
      h("span.muted", null, ` · ${size(progress.copied_bytes)} of ${size(progress.total_bytes)} copied`)),
    status && (state === "failed" ? callout("bad", status) : h("p.muted", null, `Last report: ${status}`)));
}

/** Renders a change of replicas, with the removed and added brokers highlighted. */
function replicaChange(from, to) {
  const brokers = (ids, others, tone, title) => ids.map((id) => (others.includes(id) ? badge(String(id)) : badge(String(id), tone, title)));
  return h("span.replicas", null,
    brokers(from, to, "bad", "Removed"), icon("ArrowRight"), h("span.visually-hidden", null, "to"), brokers(to, from, "good", "Added"));
}

function moveTable(page, { moves, execution }) {
  const without = (move, ids) => move.replicas.filter((id) => !ids.includes(id));
  const cancel = (move) => openDialog(page, {
    title: `Cancel the reassignment of ${partitionName(move)}?`,
    action: "Cancel reassignment",
    danger: true,
    review: async () =>
      `The partition stays on broker ${without(move, move.adding).join(", ")}. The ${size(move.copied_bytes)} copied so far are discarded.`,
    submit: async () => {
      await post("/api/cluster/moves", { moves: [{ topic: move.topic, partition: move.partition, to: null }] });
      return `Canceled the reassignment of ${partitionName(move)}.`;
    },
  });
  const action = (move) => {
    if (execution?.state === "running" && execution.progress.moving.includes(partitionName(move))) return badge("your plan");
    return mayChangeCluster(page, "ALTER")
      && button(`Cancel ${partitionName(move)}`, { kind: "danger", icon: "X", iconOnly: true, small: true, onclick: () => cancel(move) });
  };
  return [
    simpleTable({
      label: "Reassignments in progress",
      id: partitionName,
      rows: moves.slice(0, MAX_LISTED_MOVES),
      columns: [
        { name: "Partition", render: partitionLink },
        { name: "Replicas", kind: "wide", render: (move) => replicaChange(without(move, move.adding), without(move, move.removing)) },
        { name: "Copied", render: (move) => copyProgress(move, `Progress of ${partitionName(move)}`) },
        { name: "Actions", kind: "row-actions", render: action },
      ],
      empty: emptyState({
        icon: "ArrowLeftRight",
        title: "No reassignments in progress",
        text: "Balance the cluster, drain a broker, or move one partition from the Partitions tab of its topic.",
      }),
    }),
    moves.length > MAX_LISTED_MOVES && h("p.empty", null, `and ${count(moves.length - MAX_LISTED_MOVES)} more`),
  ];
}

function loadCard(brokers) {
  const most = Math.max(...brokers.map((broker) => broker.replicas));
  return card({ title: "Replica distribution", flush: true }, simpleTable({
    label: "Replica distribution",
    rows: brokers,
    columns: [
      { name: "Broker", render: (broker) => String(broker.id) },
      { name: "Replicas", render: (broker) => [bar(broker.replicas, most, "Relative to the fullest broker", { isUsage: false }), count(broker.replicas)] },
      { name: "Leaders", kind: "number", render: (broker) => count(broker.leaders) },
    ],
  }));
}

function balancerCard(page, balancer, brokers) {
  const title = "Automatic balancing";
  if (!balancer?.configs) return card({ title }, unavailable(balancer) ?? h("p.muted", null, "Apache Kafka has no automatic balancer."));
  const { is_enabled: isEnabled, configs } = balancer;
  const verb = isEnabled ? "Disable" : "Enable";
  const toggle = () => openDialog(page, {
    title: `${verb} automatic balancing?`,
    action: verb,
    review: async () => (isEnabled ? "The moves that the balancer has in progress are canceled, and dead brokers are no longer replaced."
      : "The active controller starts to move replicas, to balance the cluster and replace dead brokers. It can undo your manual assignments."),
    submit: async () => {
      await post("/api/cluster/configs/default", { "thalweg.balancer.enable": String(!isEnabled) });
      return `${verb}d automatic balancing.`;
    },
  });
  const setting = (label, name) => [label, withUnit(`.${name}`, configs[name]) ?? configs[name]];
  const offline = brokers.find((broker) => !broker.is_online);
  const actions = [
    isEnabled ? badge("Enabled", "good") : badge("Disabled"),
    mayChangeBrokerConfigs(page) && button(verb, { icon: isEnabled ? "Pause" : "Play", small: true, onclick: toggle }),
    button("Balancer configs", { icon: "Settings", iconOnly: true, small: true, href: "/cluster/configs?filter=thalweg.balancer" }),
  ];
  return card({ title, actions },
    isEnabled && offline && callout("warn", `Broker ${offline.id} is offline. Balancing pauses until it returns or counts as dead.`),
    details([
      setting("Check interval", "interval.ms"),
      setting("Concurrent moves", "max.concurrent.moves"),
      setting("Throttle", "throttle.bytes.per.second"),
      setting("Dead broker timeout", "dead.broker.timeout.ms"),
    ]));
}

/** Returns whether a plan of the user is running. Fails if other reassignments are, which block a new plan. */
async function hasRunningPlan() {
  const { moves, execution } = await get("/api/cluster/moves");
  if (execution?.state === "running") return true;
  if (moves.length) throw new Error("Other reassignments are in progress. Wait for them, or cancel them.");
  return false;
}

async function execute(page, moves, { throttle, drain }) {
  const targets = moves.map(({ topic, partition, to }) => ({ topic, partition, to }));
  await post("/api/cluster/moves", { moves: targets, drain, throttle: Math.round(Number(throttle) * 1e6) });
  page.go("/cluster/reassignments");
  return `Started to reassign ${plural(moves.length, "partition")}.`;
}

/** Opens the dialog that plans and executes the draining of broker `drain`, or without one the balancing of the cluster. */
export function openPlanDialog(page, drain) {
  let plan = null;
  openDialog(page, {
    title: drain === undefined ? "Balance the cluster" : `Drain broker ${drain}`,
    action: () => {
      if (plan.moves.length) return "Execute plan";
      return drain === undefined ? null : "Cordon broker";
    },
    wide: true,
    fields: () => [
      h("p", null, drain === undefined ? "Spreads replicas and leaders evenly across brokers and racks."
        : "Moves all replicas of this broker to other brokers, and sets its cordoned.log.dirs so that it gets no new ones.",
        " You see the plan before anything moves."),
      throttleField(),
    ],
    review: async () => {
      if (await hasRunningPlan()) throw new Error("Your previous plan is still running. Wait for it, or stop it.");
      plan = await get("/api/cluster/plan", { drain });
      return plan.moves.length ? planReview(plan) : callout("good", "No reassignments are needed.");
    },
    submit: async ({ throttle }) => (plan.moves.length > 0 || drain !== undefined) && execute(page, plan.moves, { throttle, drain }),
  });
}

function planReview({ moves, brokers }) {
  const sum = (name) => moves.reduce((total, move) => total + move[name], 0);
  const comparison = (name, key, format) => ({
    name,
    render: ({ before, after }) => (before[key] === after[key] ? format(after[key])
      : [h("span.muted", null, `${format(before[key])} → `), h("strong", null, format(after[key]))]),
  });
  return [
    `The plan reassigns ${plural(moves.length, "partition")} and copies ${plural(sum("new_replicas"), "replica")} (${size(sum("bytes"))}).`,
    simpleTable({
      label: "Brokers before and after",
      rows: brokers,
      columns: [
        { name: "Broker", render: (broker) => String(broker.id) },
        comparison("Replicas", "replicas", count),
        comparison("Preferred leaders", "leaders", count),
        comparison("Size", "bytes", size),
      ],
    }),
    simpleTable({
      label: "Planned reassignments",
      rows: moves.slice(0, MAX_LISTED_MOVES),
      columns: [
        { name: "Partition", render: (move) => wrappedName(partitionName(move)) },
        { name: "Replicas", render: (move) => replicaChange(move.from, move.to) },
        { name: "To copy", kind: "number", render: (move) => size(move.bytes) },
        { name: "Reason", kind: "wide", render: (move) => move.reason },
      ],
    }),
    moves.length > MAX_LISTED_MOVES && `The table shows the first ${MAX_LISTED_MOVES} partitions.`,
  ];
}

/** Opens the dialog that moves the replicas of one partition. `brokers` are the cluster's brokers. */
export function openMoveDialog(page, topic, { partition, replicas, bytes }, brokers) {
  const chosen = (values) => (values.throttle === undefined ? replicas : brokers.map(({ id }) => id).filter((id) => values[`broker ${id}`]));
  const target = (values) => {
    const leader = Number(values.leader);
    const ids = chosen(values);
    return [...new Set([leader, ...replicas, ...ids])].filter((id) => ids.includes(id));
  };
  const label = ({ id, rack, is_online: isOnline }) => `Broker ${id}${rack ? `, rack ${rack}` : ""}${isOnline ? "" : " (offline)"}`;
  openDialog(page, {
    title: `Move ${topic}-${partition}`,
    action: "Move replicas",
    fields: (values) => [
      h("fieldset", null, h("legend", null, "Replicas"),
        brokers.map((broker) => checkbox(label(broker), { name: `broker ${broker.id}`, checked: replicas.includes(broker.id) }))),
      field("Preferred leader", select(brokers.map(({ id }) => [id, `Broker ${id}`]), { name: "leader", value: replicas[0] }),
        !chosen(values).includes(Number(values.leader ?? replicas[0])) && "Choose one of the replicas."),
      throttleField(),
    ],
    review: async (values) => {
      const to = target(values);
      if (to[0] !== Number(values.leader)) throw new Error("The preferred leader must be one of the replicas.");
      if (to.join() === replicas.join()) throw new Error("You have not changed the replicas.");
      const isQueued = await hasRunningPlan();
      const added = to.filter((id) => !replicas.includes(id)).length;
      const volume = bytes === null ? "" : ` (${size(bytes * added)})`;
      return [
        replicaChange(replicas, to),
        isQueued && callout("info", "The move is added to your running plan, and starts after its other moves."),
        added ? `Copies ${plural(added, "replica")}${volume}. Old replicas are removed when the new ones are in sync.` : "No data is copied.",
        to.length < replicas.length && callout("warn", `The replication factor drops from ${replicas.length} to ${to.length}. `,
          "Below min.insync.replicas, producers with acks=all can fail."),
      ];
    },
    submit: (values) => execute(page, [{ topic, partition, to: target(values) }], values),
  });
}
