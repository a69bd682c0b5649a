// Brokers with their disks, controllers, what is wrong and why, and replicas that move.

import { get, post } from "./ask.js";
import { bar } from "./chart.js";
import { h } from "./dom.js";
import { count, duration, plural, size } from "./words.js";

const simple = (heads, rows, label) => h("div.scroller.low", { tabindex: 0, role: "region", "aria-label": label }, h("table.rows", null,
  h("thead", null, h("tr", null, heads.map((title) => h("th", { scope: "col" }, title)))), h("tbody", null, rows)));

/** Faults with one cause are told together. */
function together(faults) {
  const by = new Map();
  for (const { about, why, cure } of faults) {
    const known = by.get(why + cure) ?? { abouts: [], why, cure };
    known.abouts.push(about);
    by.set(why + cure, known);
  }
  return [...by.values()];
}

export function cluster(page) {
  let found = null;
  let planned = null;
  const set = (next) => {
    planned = next;
    page.update();
  };
  const plan = (title, parameters) => async () => {
    try {
      set({ title, ...(await get("/api/cluster/plan", parameters)) });
    } catch (error) {
      set({ title, moves: [], why: error.message });
    }
  };
  async function carryOut(moves) {
    try {
      await post("/api/cluster/moves", { moves });
      set(null);
    } catch (error) {
      set({ ...planned, why: error.message });
    }
  }
  const dialog = ({ title, moves, why }) => h("dialog.broad", { "aria-labelledby": "plan", onclose: () => set(null) },
    h("h2", { id: "plan" }, title),
    h("p", null, moves.length ? `${plural(moves.length, "partition")} would change; ${plural(moves.reduce((sum, one) => sum + one.copies, 0), "replica")} would be copied.` : why ? "" : "Nothing has to move."),
    moves.length > 0 && simple(["Partition", "Replicas", "Will be"], moves.slice(0, 500).map((one) => h("tr", { "data-key": `${one.topic} ${one.partition}` }, h("td", null, `${one.topic}-${one.partition}`), h("td", null, one.from.join(", ")), h("td", null, one.to.join(", ")))), "Plan"),
    h("p.bad", { role: "alert" }, why),
    h("div.buttons", null, moves.length > 0 && h("button.primary", { type: "button", onclick: () => carryOut(moves) }, "Move them"), h("button", { type: "button", onclick: () => set(null) }, "Cancel")));
  page.every(5000, async () => {
    found = await get("/api/cluster", {}, page.signal);
  });
  const refused = (part) => part.why_not && h("p.quiet", null, `Not shown: ${part.why_not}.`);
  const disk = (dir) => h("div.disk", null, h("span", null, dir.path),
    dir.error ? h("span.tag.bad", null, `offline: ${dir.error}`)
      : dir.disk === null ? h("span.quiet", null, `${size(dir.bytes)} of records`)
        : [bar(dir.disk - dir.free, dir.disk, `used of the disk of ${dir.path}`), h("span.quiet", null, `${size(dir.bytes)} of records, ${size(dir.free)} of ${size(dir.disk)} free`)]);
  const broker = (one) => h("tr", { "data-key": String(one.id) },
    h("td", null, `${one.id} `, !one.serves && h("span.tag.bad", null, "does not serve")),
    h("td", null, one.address, one.rack && h("span.quiet", null, `, rack ${one.rack}`),
      !page.session?.read_only && found.brokers.length > 1 && h("button.quiet", { type: "button", onclick: plan(`Empty broker ${one.id}`, { drain: one.id }) }, "Empty it")),
    h("td", null, refused(one.log_dirs) ?? one.log_dirs.map(disk)));
  const fault = (one) => h("li.note.error", { "data-key": one.abouts[0] }, h("span.weight", null, "Broken"),
    h("p", { title: one.abouts.join(", ") }, h("strong", null, one.abouts.length > 3 ? `${one.abouts[0]} and ${count(one.abouts.length - 1)} more` : one.abouts.join(", ")), ` ${one.why}.`), h("p.next", null, h("span.quiet", null, "Next step: "), one.cure));
  const voter = (leader) => (one) => h("tr", { "data-key": String(one.node) }, h("td", null, `${one.node} `, one.node === leader && h("span.tag", null, "active")), h("td", null, count(one.end)), h("td", null, one.behind_ms === null ? "not heard of" : one.behind_ms < 1000 ? "keeps up" : `${duration(one.behind_ms / 1000)} behind`));
  const move = (one) => h("li", null, `${one.topic}-${one.partition}`, one.adding.length > 0 && `: broker ${one.adding.join(", ")} copies it`, one.removing.length > 0 && `; it then leaves broker ${one.removing.join(", ")}`);
  const view = () => {
    if (!found) return [h("h1", null, "Cluster"), h("p.quiet", null, page.trouble ? "Nothing is known yet." : "Asking the cluster …")];
    const { faults, quorum, moves, features, brokers } = found;
    return [
      h("div.head", null, h("h1", null, "Cluster"), h("span.quiet", null, found.id),
        !page.session?.read_only && brokers.length > 1 && h("button", { type: "button", onclick: plan("Give all brokers the same share", {}) }, "Balance")),
      refused(faults) ?? (faults.all ? h("ul.notes", null, together(faults.told).map(fault), faults.all > faults.told.length && h("li.quiet", null, `and ${count(faults.all - faults.told.length)} more`)) : h("p.fine", null, `${plural(faults.partitions, "partition")} of ${plural(faults.topics, "topic")}: each has its leader and all of its replicas.`)),
      h("h2", null, "Brokers"), simple(["Broker", "Address", "Disks"], brokers.map(broker), "Brokers"),
      h("h2", null, "Controllers"), refused(quorum) ?? simple(["Node", "End of its log", "State"], quorum.voters.map(voter(quorum.leader)), "Controllers"),
      h("h2", null, "Replicas that move"), refused(moves) ?? (moves.length ? h("ul.plain", null, moves.map(move)) : h("p.quiet", null, "None do.")),
      h("h2", null, "Feature levels"), refused(features) ?? h("p", null, features.map((one) => h("span.tag", null, `${one.name} ${one.level}`))),
      planned && dialog(planned),
    ];
  };
  return { title: "Cluster", view };
}
