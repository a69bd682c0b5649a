// Transactions page: open transactions, and hanging ones that no coordinator will ever end.

import { get, path, post } from "../lib/api.js";
import { openDialog } from "../lib/dialog.js";
import { h, table } from "../lib/dom.js";
import { UNKNOWN, count, duration, plural, time } from "../lib/format.js";
import { clippedName, nameCell, wrappedName } from "../lib/names.js";
import { mayAbortTransactions, mayChangeCluster } from "../lib/permissions.js";
import { badge, button, callout, card, details, emptyState, loading, pageHeader, segmented, select, simpleTable, stats } from "../lib/ui.js";
import { actionsColumn, matchesFilter, setParameter, urlSearchBox } from "./access-shared.js";

/** The age from which an open transaction is highlighted. It equals the default timeout of Kafka's producers. */
const OLD_MS = 60_000;
const IDLE_OPTIONS = [["", "Idle for 20 minutes"], ["60000", "Idle for 1 minute"], ["0", "Any age"]];
const STATE_TONES = { Ongoing: "info", CompleteCommit: "good", PrepareAbort: "warn", PrepareEpochFence: "warn" };

const millis = (value) => (value === undefined ? UNKNOWN : duration(value / 1000));
const partitionName = ([topic, partition]) => `${topic}-${partition}`;
const partitionLink = (partition) =>
  h("a", { href: path("topics", partition[0]) }, wrappedName(partitionName(partition)));

function age(one) {
  if (one.age_ms > one.timeout_ms) return badge(millis(one.age_ms), "bad", "Past its timeout: the coordinator should abort it soon");
  return one.age_ms >= OLD_MS ? badge(millis(one.age_ms), "warn", "Delays read_committed consumers") : millis(one.age_ms);
}

function partitionsCell({ partitions }) {
  if (!partitions?.length) return h("span.muted", null, UNKNOWN);

  const [first, ...others] = partitions;
  const more = others.length > 0 && badge(`+${others.length}`, null, others.map(partitionName).join(", "));
  return nameCell(path("topics", first[0]), partitionName(first), more);
}

const COLUMNS = [
  { name: "Transactional ID", sortBy: (one) => one.id, render: (one) => clippedName(one.id) },
  { name: "State", kind: "wide", width: "10rem", sortBy: (one) => one.state, render: (one) => badge(one.state, STATE_TONES[one.state]) },
  { name: "Age", kind: "number", width: "8rem", sortBy: (one) => one.age_ms, render: age },
  { name: "Timeout", kind: "number wide", width: "7rem", sortBy: (one) => one.timeout_ms, render: (one) => millis(one.timeout_ms) },
  { name: "Producer ID", kind: "number wide", width: "8rem", sortBy: (one) => Number(one.producer_id), render: (one) => one.producer_id },
  { name: "Partitions", kind: "wide", width: "14rem", sortBy: (one) => one.partitions?.length, render: partitionsCell },
];

export function transactions(page) {
  const state = { data: null, scan: null };
  page.every(5000, async () => {
    state.data = await get("/api/transactions", {}, page.signal);
  });
  const scan = async () => {
    const idle = page.query.get("idle");
    const result = await get("/api/transactions/hanging", { idle_ms: idle }, page.signal).catch((error) => ({ errorMessage: error.message }));
    if (idle === page.query.get("idle")) state.scan = result;
  };
  page.every(30_000, scan);
  const showsAll = () => page.query.get("show") === "all";
  const empty = () => emptyState({
    icon: "ArrowLeftRight",
    title: page.query.get("filter") ? "No transactions match the filter" : showsAll() ? "No transactional IDs" : "No open transactions",
    text: "You see the transactional IDs that you are allowed to describe.",
  });
  const abortButton = (one) => one.state === "Ongoing" && one.started_ms && mayAbortTransactions(page)
    && button("Abort", { kind: "danger", icon: "X", small: true, onclick: () => abort(page, one) });
  const columns = [...COLUMNS, { ...actionsColumn(abortButton), width: "8rem" }];
  const list = table(page, { label: "Transactions", id: (one) => one.id, columns, sortColumn: 2, descending: true, empty });
  const setIdle = (event) => {
    state.scan = null;
    setParameter(page, "idle", event.target.value);
    page.attempt(scan);
  };
  const content = ({ transactions: all, total }) => [
    summary(state),
    h("div.tools", null, urlSearchBox(page, "Filter by ID or topic"),
      segmented("Show", [["", "Open"], ["all", "All IDs"]], showsAll() ? "all" : "", (value) => setParameter(page, "show", value)),
      total > all.length && h("span.end.muted", null, `Showing ${count(all.length)} of ${count(total)} IDs`)),
    list.view(all.filter((one) => (showsAll() || one.is_open) && matchesFilter(page, `${one.id} ${one.partitions?.map(partitionName) ?? ""}`))),
    card({
      title: "Hanging transactions",
      subtitle: "Open in a partition but unknown to any coordinator. They never time out.",
      actions: select(IDLE_OPTIONS, { "aria-label": "Minimum time without writes", value: page.query.get("idle") ?? "", onchange: setIdle }),
      flush: true,
    }, hangingList(page, state.scan)),
  ];
  const subtitle = "A read_committed consumer cannot read past the first record of an open transaction.";
  return { title: "Transactions", view: () => [pageHeader({ title: "Transactions", subtitle }), state.data ? content(state.data) : loading(page)] };
}

const isNothingChecked = (scan) => scan?.checked === 0 && scan.skipped > 0;

function summary({ data, scan }) {
  const open = data.transactions.filter((one) => one.is_open);
  const oldest = open.filter((one) => one.age_ms >= 0).sort((a, b) => b.age_ms - a.age_ms)[0];
  const hangingCount = isNothingChecked(scan) ? null : scan?.hanging?.length;
  return stats([
    { label: "Open transactions", value: count(open.length) },
    { label: "Oldest", value: millis(oldest?.age_ms), hint: oldest?.id, tone: oldest?.age_ms >= OLD_MS && "warn" },
    { label: "Hanging", value: count(hangingCount), tone: hangingCount > 0 && "bad",
      hint: scan?.skipped > 0 && `${plural(scan.skipped, "partition")} not checked` },
    { label: "Transactional IDs", value: count(data.total) },
  ]);
}

function hangingList(page, scan) {
  if (!scan) return loading(page);
  if (scan.errorMessage) return emptyState({ icon: "CircleAlert", title: "Cannot search for hanging transactions", text: scan.errorMessage });
  if (isNothingChecked(scan)) {
    const text = "The search needs partitions that are online and that you may read.";
    return emptyState({ icon: "Lock", title: "No partitions could be checked", text });
  }

  const skipped = scan.skipped ? ` Skipped ${count(scan.skipped)} that are offline or that you may not read.` : "";
  const abortButton = (one) => (mayChangeCluster(page, "ALTER") || mayChangeCluster(page, "CLUSTER_ACTION"))
    && button("Abort", { kind: "danger", icon: "X", small: true, onclick: () => abortHanging(page, one) });
  return simpleTable({
    label: "Hanging transactions by partition",
    rows: scan.hanging,
    columns: [
      { name: "Partition", render: (one) => partitionLink([one.topic, one.partition]) },
      { name: "Blocked at offset", kind: "number", render: (one) => one.first_offset },
      { name: "Producer ID", kind: "number wide", render: (one) => one.producer_id },
      { name: "Last write", kind: "number wide", render: (one) => time(one.last_write_ms, false) },
      actionsColumn(abortButton),
    ],
    empty: emptyState({ icon: "CircleCheck", title: "No hanging transactions", text: `Checked ${plural(scan.checked, "partition")}.${skipped}` }),
  });
}

function abort(page, one) {
  openDialog(page, {
    title: `Abort the transaction of ${one.id}`,
    action: "Abort transaction",
    danger: true,
    review: () => [
      details([
        ["Started", `${time(one.started_ms, false)} (${millis(one.age_ms)} ago)`],
        ["Producer", `ID ${one.producer_id}, epoch ${one.producer_epoch}`],
        ["Partitions", one.partitions.map(partitionName).join(", ")],
      ]),
      "The transaction's records and offset commits are discarded, and read_committed consumers continue past them.",
      callout("warn", "The producer is fenced. If its application is still running, it gets a fatal error and must create a new producer."),
    ],
    submit: async () => {
      await post("/api/transactions/abort", { id: one.id, started_ms: one.started_ms });
      return `Aborted the transaction of ${one.id}.`;
    },
  });
}

function abortHanging(page, one) {
  const name = partitionName([one.topic, one.partition]);
  openDialog(page, {
    title: `Abort the hanging transaction in ${name}`,
    action: "Abort transaction",
    danger: true,
    confirmName: name,
    review: () => [
      `The records that producer ${one.producer_id} wrote from offset ${one.first_offset} on are discarded, and read_committed consumers continue.`,
      callout("warn", "This affects only this partition, even if the transaction was committed in others. It cannot be undone."),
    ],
    submit: async () => {
      await post("/api/transactions/hanging", { topic: one.topic, partition: one.partition, first_offset: one.first_offset });
      return `Aborted the hanging transaction in ${name}.`;
    },
  });
}
