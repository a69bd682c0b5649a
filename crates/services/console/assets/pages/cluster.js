// Cluster page: health problems, brokers and their disks, controllers, and partition reassignments.

import { get, post } from "../lib/api.js";
import { h } from "../lib/dom.js";
import { bar } from "../lib/ui.js";
import { count, duration, plural, size } from "../lib/format.js";

const simpleTable = (headings, rows, label) => h("div.scroller.compact", { tabindex: 0, role: "region", "aria-label": label }, h("table.rows", null,
  h("thead", null, h("tr", null, headings.map((title) => h("th", { scope: "col" }, title)))), h("tbody", null, rows)));

export function cluster(page) {
  let data = null;
  let planned = null;
  const set = (next) => {
    planned = next;
    page.update();
  };
  const plan = (title, parameters) => async () => {
    try {
      set({ title, ...parameters, ...(await get("/api/cluster/plan", parameters)) });
    } catch (error) {
      set({ title, moves: [], errorMessage: error.message });
    }
  };
  async function execute(moves) {
    try {
      await post("/api/cluster/moves", { moves, drain: planned.drain });
      set(null);
    } catch (error) {
      set({ ...planned, errorMessage: error.message });
    }
  }
  const dialog = ({ title, moves, errorMessage }) => h("dialog.wide-dialog", { "aria-labelledby": "plan", onclose: () => set(null) },
    h("h2", { id: "plan" }, title),
    h("p", null, moves.length ? `${plural(moves.length, "partition")} will be reassigned; ${plural(moves.reduce((sum, item) => sum + item.new_replicas, 0), "replica")} will be copied, in throttled batches.` : errorMessage ? "" : "No reassignments are needed."),
    moves.length > 0 && simpleTable(["Partition", "Current replicas", "Target replicas", "Reason"], moves.slice(0, 500).map((item) => h("tr", { "data-key": `${item.topic} ${item.partition}` }, h("td", null, `${item.topic}-${item.partition}`), h("td", null, item.from.join(", ")), h("td", null, item.to.join(", ")), h("td", null, item.reason))), "Plan"),
    h("p.bad", { role: "alert" }, errorMessage),
    h("div.buttons", null, moves.length > 0 && h("button.primary", { type: "button", onclick: () => execute(moves) }, "Reassign"), h("button", { type: "button", onclick: () => set(null) }, "Cancel")));
  page.every(5000, async () => {
    data = await get("/api/cluster", {}, page.signal);
  });
  const unavailable = (part) => part.error_message && h("p.muted", null, `Unavailable: ${part.error_message}.`);
  const disk = (dir) => h("div.disk", null, h("span", null, dir.path),
    dir.error ? h("span.tag.bad", null, `offline: ${dir.error}`)
      : dir.disk === null ? h("span.muted", null, `${size(dir.bytes)} of records`)
        : [bar(dir.disk - dir.free, dir.disk, `Disk usage of ${dir.path}`), h("span.muted", null, `${size(dir.bytes)} of records, ${size(dir.free)} of ${size(dir.disk)} free`)]);
  const broker = (item) => h("tr", { "data-key": String(item.id) },
    h("td", null, `${item.id} `, !item.is_online && h("span.tag.bad", null, "offline")),
    h("td", null, item.address, item.rack && h("span.muted", null, `, rack ${item.rack}`),
      !page.session?.read_only && data.brokers.length > 1 && h("button.muted", { type: "button", onclick: plan(`Drain broker ${item.id}`, { drain: item.id }) }, "Drain")),
    h("td", null, unavailable(item.log_dirs) ?? item.log_dirs.map(disk)));
  const problem = (item) => h(item.severity === "warning" ? "li.note.warning" : "li.note.error", { "data-key": `${item.subject} ${item.fix}` }, h("span.severity", null, item.severity === "warning" ? "Warning" : "Error"),
    h("p", null, h("strong", null, item.subject), ` ${item.reason}.`), h("p.next", null, h("span.muted", null, "Suggested action: "), item.fix));
  const voter = (leader) => (item) => h("tr", { "data-key": String(item.node) }, h("td", null, `${item.node} `, item.node === leader && h("span.tag", null, "active")), h("td", null, count(item.end)), h("td", null, item.behind_ms === null ? "unreachable" : item.behind_ms < 1000 ? "caught up" : `${duration(item.behind_ms / 1000)} behind`));
  const move = (item) => h("li", null, `${item.topic}-${item.partition}`, item.adding.length > 0 && `: adding a replica on broker ${item.adding.join(", ")}`, item.removing.length > 0 && `; removing the replica on broker ${item.removing.join(", ")}`);
  const view = () => {
    if (!data) return [h("h1", null, "Cluster"), h("p.muted", null, page.errorMessage ? "No data available." : "Loading …")];
    const { problems, quorum, moves, execution, features, brokers } = data;
    return [
      h("div.head", null, h("h1", null, "Cluster"), h("span.muted", null, data.id),
        !page.session?.read_only && brokers.length > 1 && h("button", { type: "button", onclick: plan("Balance replicas across brokers", {}) }, "Balance")),
      unavailable(problems) ?? (problems.count ? h("ul.notes", null, problems.listed.map(problem), problems.count > problems.listed.length && h("li.muted", null, `and ${count(problems.count - problems.listed.length)} more`)) : h("p.success", null, `${plural(problems.partitions, "partition")} of ${plural(problems.topics, "topic")}: none are offline or under-replicated.`)),
      h("h2", null, "Brokers"), simpleTable(["Broker", "Address", "Disks"], brokers.map(broker), "Brokers"),
      h("h2", null, "Controllers"), unavailable(quorum) ?? simpleTable(["Node", "Log end offset", "State"], quorum.voters.map(voter(quorum.leader)), "Controllers"),
      h("h2", null, "Partition reassignments"), unavailable(moves) ?? (moves.length ? h("ul.plain", null, moves.map(move)) : h("p.muted", null, "No reassignments in progress.")),
      execution && h("p", { role: "status" }, `${execution.is_running ? "Your running plan" : "Your last plan"}: ${execution.status}.`),
      h("h2", null, "Feature levels"), unavailable(features) ?? h("p", null, features.map((item) => h("span.tag", null, `${item.name} ${item.level}`))),
      planned && dialog(planned),
    ];
  };
  return { title: "Cluster", view };
}
