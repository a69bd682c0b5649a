// The dialogs that change a consumer group: offset reset and deletion.

import { path, post, remove } from "../lib/api.js";
import { openDialog } from "../lib/dialog.js";
import { h } from "../lib/dom.js";
import { count, formatLag, plural } from "../lib/format.js";
import { callout, field, select, simpleTable } from "../lib/ui.js";

/** The kinds of offset reset. `input` describes the value, if there is one, and `target` converts it for the API. */
const RESET_MODES = {
  ago: { label: "Minutes ago", input: { type: "number", min: 0, value: "60" }, target: (value) => ({ time: Date.now() - Number(value) * 60_000 }) },
  time: { label: "Timestamp", input: { type: "datetime-local", step: 1 }, target: (value) => ({ time: new Date(value).getTime() }) },
  earliest: { label: "Earliest", target: () => "earliest" },
  latest: { label: "Latest", target: () => "latest" },
  offset: { label: "Specific offset", input: { type: "number", min: 0 }, target: (value) => ({ offset: Number(value) }) },
  shift: { label: "Shift by (negative to rewind)", input: { type: "number" }, target: (value) => ({ shift: Number(value) }) },
  group: { label: "Another group's offsets", input: { type: "text" }, target: (value) => ({ group: value }) },
};

/** Commits the offset in `side` ("to" or "from") of each move. */
export function commitOffsets(name, moves, side) {
  const offsets = moves.map((move) => ({ topic: move.topic, partition: move.partition, to: move[side] }));
  return post(path("api", "groups", name, "offsets"), { offsets });
}

function resetFields({ mode = "ago" }) {
  const { input } = RESET_MODES[mode];
  return [
    h("div.field-row", null,
      field("Reset to", select(Object.entries(RESET_MODES).map(([key, { label }]) => [key, label]), { name: "mode" })),
      input && field("Value", h("input", { name: "value", required: true, "data-key": mode, ...input }))),
    field("Topics", h("input", { name: "topics", placeholder: "All consumed topics" }), "Separate topics with commas."),
  ];
}

function resetEffect(moves) {
  const total = (sign) => moves.reduce((sum, { from, to }) => sum + Math.max(0, sign * (to - (from ?? to))), 0);
  return [
    callout("warn", `${plural(moves.length, "partition")} will be reset: up to ${plural(total(-1), "record")} will be consumed again, and ${count(total(1))} skipped.`),
    simpleTable({
      label: "Plan",
      rows: moves,
      columns: [
        { name: "Partition", render: (move) => `${move.topic}-${move.partition}` },
        { name: "Current offset", kind: "number", render: (move) => count(move.from) },
        { name: "New offset", kind: "number", render: (move) => count(move.to) },
      ],
    }),
  ];
}

/** Opens the dialog that previews and applies an offset reset. `onReset` receives the moves that were applied. */
export function openResetDialog(page, name, onReset) {
  let moves = [];
  openDialog(page, {
    title: `Reset offsets of ${name}`,
    action: "Reset offsets",
    danger: true,
    fields: resetFields,
    review: async (values) => {
      const topics = values.topics.split(/[\s,]+/).filter(Boolean);
      const to = RESET_MODES[values.mode].target(values.value);
      const plan = await post(path("api", "groups", name, "plan"), { to, topics: topics.length ? topics : null });
      if (plan.error_message) throw new Error(`Cannot reset offsets: ${plan.error_message}.`);
      moves = plan.moves.filter((move) => move.to !== null && move.to !== move.from);
      if (!moves.length) throw new Error("No offsets would change. Choose another target.");
      return resetEffect(moves);
    },
    submit: async () => {
      await commitOffsets(name, moves, "to");
      onReset(moves);
    },
  });
}

function deletionEffect({ partitions, hidden_topics: hiddenTopics }) {
  const committed = partitions.filter((partition) => partition.committed !== null);
  return [
    callout("warn", `The group's committed offsets in ${plural(committed.length, "partition")} will be deleted`,
      hiddenTopics > 0 && `, and those in ${plural(hiddenTopics, "topic")} that you may not describe`,
      ". A consumer that uses this group again starts where its auto.offset.reset says. You cannot undo this."),
    simpleTable({
      label: "Offsets to delete",
      rows: committed,
      columns: [
        { name: "Partition", render: (item) => `${item.topic}-${item.partition}` },
        { name: "Committed offset", kind: "number", render: (item) => count(item.committed) },
        { name: "Lag", kind: "number", render: formatLag },
      ],
    }),
  ];
}

export function openDeleteDialog(page, { id, lag }) {
  openDialog(page, {
    title: `Delete group ${id}`,
    action: "Delete group",
    danger: true,
    confirmName: id,
    review: async () => deletionEffect(lag),
    submit: async () => {
      await remove(path("api", "groups", id));
      page.go("/groups");
      return `Deleted group ${id}.`;
    },
  });
}
