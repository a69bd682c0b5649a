// One group: how far it is behind and what holds it up, its members, why it rebalanced, and its offsets, which can be moved.

import { get, path, post, remove } from "./ask.js";
import { chart } from "./chart.js";
import { deletion, h, table } from "./dom.js";
import { count, duration, plural, time, toRead } from "./words.js";

const STATES = {
  committed: "",
  nothing_committed: "nothing committed: counted from the first record",
  reader_decides: "a negative offset is committed: its readers decide where they begin",
  past_end: "the commit is past the end",
  unreachable: "no leader answers",
};

export function group(page) {
  const [, name] = page.parts;
  const state = { group: null, move: null, undo: null, said: null };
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
    id: (one) => `${one.topic} ${one.partition}`,
    by: 2,
    down: true,
    empty: "The group has neither members nor offsets.",
    columns: [
      { name: "Topic", by: (one) => one.topic, of: (one) => [h("a", { href: path("topics", one.topic) }, one.topic), one.state !== "committed" && h("span.tag", { title: STATES[one.state] }, one.state.replaceAll("_", " "))] },
      { name: "Partition", kind: "number", width: "6.5rem", by: (one) => one.partition, of: (one) => String(one.partition) },
      { name: "To read", kind: "number", width: "8rem", by: (one) => one.records, of: toRead },
      { name: "Oldest waits", kind: "number", width: "8rem", by: (one) => one.seconds, of: (one) => duration(one.seconds) },
      { name: "Lost", kind: "number wide", width: "6rem", by: (one) => one.lost, of: (one) => (one.lost ? h("span.warn", { title: "deleted before the group has read them" }, count(one.lost)) : "") },
      { name: "Committed", kind: "number wide", width: "9rem", by: (one) => one.committed, of: (one) => count(one.committed) },
      { name: "End", kind: "number wide", width: "9rem", by: (one) => one.log_end, of: (one) => count(one.log_end) },
      { name: "Read by", kind: "wide", of: (one) => one.member && h("span.quiet", { title: one.member }, clientOf(state.group, one.member)) },
    ],
  });
  const end = deletion(page, { what: "group", name, act: () => remove(path("api", "groups", name)), then: () => page.go("/groups") });
  const view = () => {
    const { group: found } = state;
    const head = h("div.head", null, h("h1", null, name), found && h("span.quiet", null, `${found.type} group, ${found.state}, ${plural(found.members.length, "member")}`),
      found && !page.session?.read_only && h("button", { type: "button", onclick: begin }, "Move offsets"),
      found?.members.length === 0 && !page.session?.read_only && h("button", { type: "button", onclick: end.open }, "Delete"));
    if (!found) return [head, h("p.quiet", null, page.trouble ? "Nothing is known yet." : "Asking the cluster …")];
    return [head,
      state.said && h("p.fine", { role: "status" }, state.said, state.undo && h("button.quiet", { type: "button", onclick: takeBack }, "Take it back")),
      story(found.lag), history(found.lag),
      h("h2", null, "Partitions"), list.view(found.lag.partitions),
      h("h2", null, "Members"), members(found.members),
      h("h2", null, "Rebalances"), rebalances(found.rebalances),
      state.move && mover(), end.view()];
  };

  /** What most want to see is shown at once: an hour back, in all topics. */
  const begin = () => {
    set({ move: { why: null, plan: null } });
    propose("ago", "60", []);
  };
  const plan = (event) => {
    event.preventDefault();
    const fields = new FormData(event.target);
    propose(fields.get("to"), fields.get("value"), fields.get("topics").split(/[\s,]+/).filter(Boolean));
  };
  async function propose(kind, value, topics) {
    const to = { earliest: "earliest", latest: "latest", ago: { time: Date.now() - Number(value) * 60000 }, time: { time: new Date(value).getTime() }, offset: { offset: Number(value) }, shift: { shift: Number(value) }, group: { group: value } }[kind];
    try {
      const found = await post(path("api", "groups", name, "plan"), { to, topics: topics.length ? topics : null });
      set({ move: { ...state.move, plan: found, why: null } });
    } catch (error) {
      set({ move: { ...state.move, plan: null, why: error.message } });
    }
  }
  async function carryOut() {
    const moves = state.move.plan.moves.filter((one) => one.to !== null && one.to !== one.from);
    try {
      await post(path("api", "groups", name, "offsets"), { offsets: moves.map(({ topic, partition, to }) => ({ topic, partition, to })) });
      const undo = moves.map(({ topic, partition, from }) => ({ topic, partition, to: from }));
      set({ move: null, undo, said: `The offsets of ${plural(moves.length, "partition")} were moved. ` });
      page.attempt(load);
    } catch (error) {
      set({ move: { ...state.move, why: error.message } });
    }
  }
  async function takeBack() {
    try {
      await post(path("api", "groups", name, "offsets"), { offsets: state.undo });
      set({ undo: null, said: "The offsets are where they were before." });
      page.attempt(load);
    } catch (error) {
      set({ said: `The offsets were not moved back: ${error.message}. ` });
    }
  }
  const WAYS = [["ago", "Back by minutes", "number"], ["time", "To a time", "datetime-local"], ["earliest", "To the first record"], ["latest", "To the end"], ["offset", "To an offset", "number"], ["shift", "By so many records (back: -100)", "number"], ["group", "To where another group is", "text"]];
  const mover = () => {
    const { plan: planned, why, way = "ago" } = state.move;
    const type = WAYS.find(([key]) => key === way)[2];
    const changed = planned?.moves.filter((one) => one.to !== null && one.to !== one.from) ?? [];
    const again = changed.reduce((sum, one) => sum + Math.max(0, (one.from ?? one.to) - one.to), 0);
    const skipped = changed.reduce((sum, one) => sum + Math.max(0, one.to - (one.from ?? one.to)), 0);
    const choose = (event) => set({ move: { way: event.target.value, plan: null, why: null } });
    return h("dialog.broad", { "aria-labelledby": "move", onclose: () => set({ move: null }) },
      h("form", { onsubmit: plan }, h("h2", { id: "move" }, `Move the offsets of ${name}`),
        h("div.tools", null,
          h("label", null, "Where to", h("select", { name: "to", value: way, onchange: choose }, WAYS.map(([key, title]) => h("option", { value: key }, title)))),
          type && h("label", { "data-key": way }, "Value", h("input", { name: "value", type, required: true, step: type === "datetime-local" ? 1 : null, value: way === "ago" ? "60" : "" })),
          h("label", null, "Topics", h("input", { name: "topics", placeholder: "all that it has read" }))),
        h("div.buttons", null, h("button", null, "Show what would change"))),
      planned && [
        h("p", { role: "status" }, changed.length === 0 ? "Nothing would change." : `${plural(changed.length, "partition")} would move: ${count(again)} records are read again, ${count(skipped)} are skipped.`),
        h("div.scroller.low", { tabindex: 0, role: "region", "aria-label": "Plan" }, h("table.rows", null,
          h("thead", null, h("tr", null, ["Partition", "From", "To"].map((title, at) => h("th", { scope: "col", class: at ? "number" : null }, title)))),
          h("tbody", null, planned.moves.map((one) => h("tr", { "data-key": `${one.topic} ${one.partition}` }, h("td", null, `${one.topic}-${one.partition}`), h("td.number", null, count(one.from)), h("td.number", null, one.to === one.from ? h("span.quiet", null, "stays") : count(one.to))))))),
        planned.why_not && h("p.bad", null, `Not now: ${planned.why_not}.`)],
      h("p.bad", { role: "alert" }, why),
      h("div.buttons", null, planned && changed.length > 0 && !planned.why_not && h("button.primary", { type: "button", onclick: carryOut }, "Move them"),
        h("button", { type: "button", onclick: () => set({ move: null }) }, "Cancel")));
  };
  return { title: name, view };
}

const clientOf = (group, id) => group.members.find((member) => member.id === id)?.client ?? id;

/** How it stands, in sentences. */
function story(lag) {
  const held = lag.held_up_by;
  const first = lag.records === null ? "How much there is to read is not known."
    : lag.records === 0 ? "The group has read everything that can be read."
      : `${lag.at_most ? "At most " : ""}${plural(lag.records, "record")} to read${lag.seconds === null ? "" : `; the oldest waits for ${duration(lag.seconds)}`}${lag.trend && lag.trend.state !== "unknown" ? `; ${lag.trend.text}` : ""}.`;
  return h("div.story", null, h("p.large", null, first),
    held && lag.records > 0 && h("p", null, `${held.topic}-${held.partition} holds it up${held.member ? `, which ${held.member} reads` : ", which no member reads"}.`),
    lag.lost > 0 && h("p.warn", null, `${plural(lag.lost, "record")} were deleted before the group has read them.`),
    lag.in_transactions > 0 && h("p.quiet", null, `${plural(lag.in_transactions, "record")} more are in transactions that are still open.`),
    lag.trend === null && h("p.quiet", null, "This broker counts no records for groups: differences of offsets are shown, which count markers and compacted records too, and no history."));
}

function history(lag) {
  const whole = lag.history.filter((one) => one.partition === null);
  return whole.map((one) => h("div", { "data-key": one.topic }, chart({ ...one, values: one.seconds }, { label: `${one.topic}: how long the oldest record waited`, show: duration })));
}

function members(all) {
  if (!all.length) return h("p.quiet", null, "It has none now.");
  const of = (partitions) => (partitions ? Object.entries(partitions).map(([topic, numbers]) => `${topic} ${ranges(numbers)}`).join(", ") : "");
  return h("div.scroller.low", { tabindex: 0, role: "region", "aria-label": "Members" }, h("table.rows", null,
    h("thead", null, h("tr", null, ["Client", "Address", "Partitions"].map((title) => h("th", { scope: "col" }, title)))),
    h("tbody", null, all.map((one) => h("tr", { "data-key": one.id }, h("td", { title: one.id }, one.client, one.instance && h("span.tag", { title: "a static member" }, one.instance)), h("td", null, one.host), h("td", null, of(one.partitions) || h("em", null, "none")))))));
}

/** `0-3, 7` */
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
  if (all === null) return h("p.quiet", null, "This broker keeps no journal of rebalances: Apache Kafka has none.");
  if (!all.length) return h("p.quiet", null, "None since its coordinator started.");
  return h("ol.journal", null, all.slice(0, 10).map((one) => h("li", { "data-key": String(one.began_ms) },
    h("p", null, h("strong", null, time(one.began_ms, false)), ` ${one.took_ms === null ? "a rebalance that has not ended" : one.is_rebalance === false ? "no rebalance" : `${plural(one.members, "member")}, took ${count(one.took_ms)} ms`}`),
    h("ul", null, (one.events ?? []).map((event) => h("li", null, h("span.quiet", null, time(event.at_ms)), ` ${event.what}`))))));
}
