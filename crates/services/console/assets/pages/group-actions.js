// The dialogs that change a consumer group: offset reset, its undo, and deletion.

import { path, post, remove } from "../lib/api.js";
import { CLUSTER_PREFIX } from "../lib/cluster.js";
import { openDialog } from "../lib/dialog.js";
import { h } from "../lib/dom.js";
import { count, formatLag, plural, time } from "../lib/format.js";
import { mayChangeGroup } from "../lib/permissions.js";
import { button, callout, field, select, simpleTable } from "../lib/ui.js";

/** The number of a group's latest resets that can be undone. */
const UNDO_DEPTH = 10;

/** Returns the target for a time. Every record is later than a time before 1970. */
const timeTarget = (millis) => ({ time: Math.max(0, Math.round(millis)) });

/** The kinds of offset reset. `input` describes the value, if there is one, and `target` converts it for the API. */
const RESET_MODES = {
  ago: { label: "Minutes ago", input: { type: "number", min: 0, value: "60" }, target: (value) => timeTarget(Date.now() - Number(value) * 60_000) },
  time: { label: "Timestamp", input: { type: "datetime-local", step: 1 }, target: (value) => timeTarget(new Date(value).getTime()) },
  earliest: { label: "Earliest", target: () => "earliest" },
  latest: { label: "Latest", target: () => "latest" },
  offset: { label: "Specific offset", input: { type: "number", min: 0 }, target: (value) => ({ offset: Number(value) }) },
  shift: { label: "Shift by (negative to rewind)", input: { type: "number" }, target: (value) => ({ shift: Number(value) }) },
  group: { label: "Another group's offsets", input: { type: "text" }, target: (value) => ({ group: value }) },
};

/** Returns the moves of a reset to the target `to`, in `topics` or else in all consumed topics. */
async function planReset(name, to, topics) {
  const plan = await post(path("api", "groups", name, "plan"), { to, topics: topics.length ? topics : null });
  if (plan.error_message) throw new Error(`Cannot reset offsets: ${plan.error_message}.`);
  return plan.moves;
}

/** Commits the offset `to` of each move. Fails if the group's offset is no longer its `from`. */
function commitOffsets(name, moves) {
  const offsets = moves.map(({ topic, partition, from, to }) => ({ topic, partition, from, to }));
  return post(path("api", "groups", name, "offsets"), { offsets });
}

/** Returns the store of the resets that the user can undo in this browser tab. A reset is `{ at, moves }`. */
function resetHistory(page, name) {
  const key = JSON.stringify(["offset resets", CLUSTER_PREFIX, page.session.user, name]);
  return {
    load: () => JSON.parse(sessionStorage.getItem(key) ?? "[]"),
    save: (resets) => sessionStorage.setItem(key, JSON.stringify(resets.slice(-UNDO_DEPTH))),
  };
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
  // Without a committed offset, a partition's lag counts from its start.
  const position = (offset, { start, end }) => Math.min(Math.max(offset ?? start, start), end);
  const advance = (move) => position(move.to, move) - position(move.from, move);
  const total = (sign) => moves.reduce((sum, move) => sum + Math.max(0, sign * advance(move)), 0);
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

/** Opens the dialog that previews and applies an offset reset. */
export function openResetDialog(page, name) {
  let moves = [];
  openDialog(page, {
    title: `Reset offsets of ${name}`,
    action: "Reset offsets",
    danger: true,
    fields: resetFields,
    review: async (values) => {
      const topics = values.topics.split(/[\s,]+/).filter(Boolean);
      const to = RESET_MODES[values.mode].target(values.value);
      moves = (await planReset(name, to, topics)).filter((move) => move.to !== null && move.to !== move.from);
      if (!moves.length) throw new Error("No offsets would change. Choose another target.");
      return resetEffect(moves);
    },
    submit: async () => {
      // The previous offsets are stored first, so that no reset is applied that cannot be undone.
      const history = resetHistory(page, name);
      const earlier = history.load();
      history.save([...earlier, { at: Date.now(), moves }]);
      try {
        await commitOffsets(name, moves);
      } catch (error) {
        // After any other failure, the reset may have been applied.
        if (error.status >= 400 && error.status < 500) history.save(earlier);
        throw error;
      }
    },
  });
}

/** Renders the offer to undo the latest reset, if there is one. */
export function undoNote(page, name) {
  const history = resetHistory(page, name);
  const resets = history.load();
  const latest = resets.at(-1);
  if (!latest) return null;

  const dismiss = () => {
    history.save([]);
    page.update();
  };
  const undo = () => openUndoDialog(page, name, latest, () => history.save(resets.slice(0, -1)));
  return callout("good", h("div.tools", null,
    h("span", null, `Offsets were reset for ${plural(latest.moves.length, "partition")}.`),
    h("span.muted", null, `That was at ${time(latest.at, false)}. You can undo it until you close this tab.`),
    mayChangeGroup(page, name, "READ") && button("Undo", { icon: "Undo2", small: true, onclick: undo }),
    button("Dismiss", { small: true, onclick: dismiss })));
}

function openUndoDialog(page, name, reset, onUndo) {
  const key = ({ topic, partition }) => `${topic} ${partition}`;
  const applied = new Map(reset.moves.map((move) => [key(move), move]));
  let moves = null;
  openDialog(page, {
    title: "Undo the offset reset",
    action: () => moves && "Restore offsets",
    danger: true,
    review: async () => {
      const topics = [...new Set(reset.moves.map((move) => move.topic))];
      const current = (await planReset(name, { shift: 0 }, topics)).filter((move) => applied.has(key(move)));
      const hasMovedOn = current.some((move) => move.from !== applied.get(key(move)).to);
      // A negative offset cannot be committed here, and means the same as none.
      const previous = ({ from }) => (from < 0 ? null : from);
      moves = current.map((move) => ({ ...move, to: previous(applied.get(key(move))) }));
      return [
        `The previous offsets of ${plural(moves.length, "partition")} will be restored.`,
        hasMovedOn && callout("warn", "The group has committed other offsets since the reset."),
        resetEffect(moves),
      ];
    },
    submit: async () => {
      await commitOffsets(name, moves);
      onUndo();
      return "The previous offsets were restored.";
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
      resetHistory(page, id).save([]);
      page.go("/groups");
      return `Deleted group ${id}.`;
    },
  });
}
