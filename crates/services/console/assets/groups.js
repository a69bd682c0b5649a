// All groups, with how far each is behind and where that goes.

import { get, path } from "./ask.js";
import { spark } from "./chart.js";
import { h, table } from "./dom.js";
import { duration, plural, toRead } from "./words.js";

export function groups(page) {
  const state = { all: null, text: page.query.get("find") ?? "" };
  page.every(5000, async () => {
    state.all = (await get("/api/groups", {}, page.signal)).groups;
  });
  const list = table(page, {
    label: "Groups",
    id: (group) => group.id,
    by: 1,
    down: true,
    empty: "No group has this in its name.",
    columns: [
      { name: "Group", by: (group) => group.id, of: (group) => [h("a.row", { href: path("groups", group.id) }, group.id), group.type && group.type !== "classic" && h("span.tag", null, group.type)] },
      { name: "To read", kind: "number", width: "8rem", by: (group) => group.lag?.records, of: (group) => toRead(group.lag) },
      { name: "Oldest waits", kind: "number", width: "8rem", by: (group) => group.lag?.seconds, of: (group) => duration(group.lag?.seconds) },
      { name: "Last hour", kind: "wide", width: "8rem", of: (group) => spark(group.lag?.recent?.records, "Records to read in the last hour") },
      { name: "Trend", kind: "wide", of: (group) => h("span", { class: group.lag?.trend?.state === "falling_behind" ? "warn" : "quiet" }, group.lag?.trend?.state === "unknown" ? "" : group.lag?.trend?.text ?? "") },
      { name: "State", kind: "wide", width: "8rem", by: (group) => group.state, of: (group) => group.state },
    ],
  });
  const type = (event) => {
    state.text = event.target.value;
    history.replaceState(null, "", state.text ? `/groups?find=${encodeURIComponent(state.text)}` : "/groups");
    page.update();
  };
  const view = () => {
    const rows = (state.all ?? []).filter((group) => group.id.toLowerCase().includes(state.text.toLowerCase()));
    return [
      h("div.head", null, h("h1", null, "Groups"), h("span.quiet", null, state.all ? plural(rows.length, "group") : "")),
      h("div.tools", null, h("input", { type: "search", "aria-label": "Filter groups by name", placeholder: "Filter by name", value: state.text, oninput: type })),
      state.all ? list.view(rows) : h("p.quiet", null, page.trouble ? "Nothing is known yet." : "Asking the cluster …"),
    ];
  };
  return { title: "Groups", view };
}
