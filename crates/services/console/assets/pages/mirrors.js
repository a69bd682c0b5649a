// The list of mirrors, and the parts that it shares with a mirror's page.

import { get, path } from "../lib/api.js";
import { h } from "../lib/dom.js";
import { UNKNOWN, count, duration, plural } from "../lib/format.js";
import { badge, callout, card, emptyState, loading, pageHeader, simpleTable } from "../lib/ui.js";
import { denied } from "./access-shared.js";
import { copyButton } from "./record.js";

const POLL_MS = 2000;

/** The label and tone for each state of a mirror or of a partition. */
const STATES = {
  "mirroring": ["Mirroring", "good"],
  "paused": ["Paused", "warn"],
  "promoting": ["Promoting", "info"],
  "failing-over": ["Failing over", "info"],
  "stopping": ["Stopping", "info"],
  "promoted": ["Promoted"],
  "failed-over": ["Failed over"],
  "waiting": ["Waiting", "warn"],
  "failed": ["Failed", "bad"],
  "stopped": ["Stopped"],
};

/** The view for each HTTP status that is an expected outcome, and not a reason to keep showing older data. */
const UNAVAILABLE = {
  403: () => denied("mirrors", "DESCRIBE"),
  404: () => card({}, emptyState({ icon: "Search", title: "This mirror does not exist", text: "It may have been deleted." })),
  501: () => card({}, emptyState({
    icon: "Copy",
    title: "This cluster cannot host mirrors",
    text: "A mirror runs on its destination, which must be a Thalweg cluster. If this cluster is a mirror's source, open the console of the destination.",
  })),
};

export const isFinished = ({ state }) => ["promoted", "failed-over"].includes(state);
/** Formats the lag of a mirror, topic or partition. "≥" marks one with partitions that are out of contact. */
export const recordLag = (item) => `${item.is_lower_bound ? "≥ " : ""}${count(item.lag)}`;
export const timeLag = (item) => duration(item.time_lag_ms / 1000);

/** Renders a shell command with a copy button. Lines break between words, and not at the dashes of an option. */
export function command(page, text) {
  const words = text.split(" ").map((word, index) => [index > 0 && " ", h("span", null, word)]);
  return h("div.command", null, h("pre", null, words), copyButton(page, `Copy ${text}`, text));
}

/** Renders a state, optionally with the `number` of partitions that have it. */
export function stateBadge(state, number) {
  const [label, tone] = STATES[state] ?? [state];
  return badge(number ? `${count(number)} ${label.toLowerCase()}` : label, tone);
}

export function mirrorBadges(mirror) {
  const { state, progress } = mirror;
  if (isFinished(mirror)) return stateBadge(state);
  if (!progress) return [stateBadge(state), badge("Progress unknown", "warn")];
  return [
    stateBadge(state),
    progress.waiting_partitions > 0 && badge(plural(progress.waiting_partitions, "waiting partition"), "warn"),
    progress.problems.length > 0 && badge(plural(progress.problems.length, "problem"), "bad"),
    progress.failed_partitions > 0 && badge(plural(progress.failed_partitions, "failed partition"), "bad"),
  ];
}

export function coordinatorWarning() {
  return callout("warn", h("strong", null, "The mirror coordinator is unavailable."),
    " Until it returns, lag is unknown, new topics and group offsets are not copied, and a cutover waits. ",
    h("a", { href: "/cluster" }, "Check the cluster's health"), ".");
}

/** Polls `url`. The result has the latest `data`, or else a `placeholder` that says why there is none. */
export function poll(page, url) {
  const result = { data: null, placeholder: () => loading(page) };
  page.every(POLL_MS, async () => {
    try {
      result.data = await get(url, {}, page.signal);
    } catch (error) {
      if (!UNAVAILABLE[error.status]) throw error;
      Object.assign(result, { data: null, placeholder: UNAVAILABLE[error.status] });
    }
  });
  return result;
}

const lagCell = (render) => (row) => (row.progress && !isFinished(row) ? render(row.progress) : UNKNOWN);

const COLUMNS = [
  { name: "Mirror", render: (row) => h("a.row", { href: path("mirrors", row.name) }, row.name) },
  { name: "State", render: mirrorBadges },
  { name: "Source", kind: "wide config-text", render: (row) => row.source },
  { name: "Topics", kind: "number wide", render: (row) => count(row.progress?.topic_count) },
  { name: "Lag", kind: "number", render: lagCell(recordLag) },
  { name: "Time lag", kind: "number", render: lagCell(timeLag) },
];

export function mirrors(page) {
  const result = poll(page, "/api/mirrors");
  const empty = () => card({}, emptyState({
    icon: "Copy",
    title: "No mirrors",
    text: "A mirror copies another Kafka cluster's topics and consumer groups with their offsets, for a migration or for disaster recovery. To create one, run:",
    action: command(page, "thalweg mirror create NAME --source HOST:PORT"),
  }));
  const list = (rows) => [
    rows.some((row) => !row.progress) && coordinatorWarning(),
    simpleTable({ label: "Mirrors", columns: COLUMNS, rows, id: (row) => row.name, empty: empty() }),
  ];
  return { title: "Mirrors", view: () => [pageHeader({ title: "Mirrors" }), result.data ? list(result.data.mirrors) : result.placeholder()] };
}
