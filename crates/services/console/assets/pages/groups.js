// Groups page: all consumer groups with their lag and its trend.

import { get, path } from "../lib/api.js";
import { spark } from "../lib/chart.js";
import { h, table } from "../lib/dom.js";
import { duration, plural, formatLag } from "../lib/format.js";

export function groups(page) {
  const state = { all: null, text: page.query.get("find") ?? "" };
  page.every(5000, async () => {
    state.all = (await get("/api/groups", {}, page.signal)).groups;
  });
  const list = table(page, {
    label: "Groups",
    id: (group) => group.id,
    sortColumn: 1,
    descending: true,
    empty: "No matching groups.",
    columns: [
      { name: "Group", sortBy: (group) => group.id, render: (group) => [h("a.row", { href: path("groups", group.id) }, group.id), group.type && group.type !== "classic" && h("span.tag", null, group.type)] },
      { name: "Lag", kind: "number", width: "8rem", sortBy: (group) => group.lag?.records, render: (group) => formatLag(group.lag) },
      { name: "Time lag", kind: "number", width: "8rem", sortBy: (group) => group.lag?.seconds, render: (group) => duration(group.lag?.seconds) },
      { name: "Last hour", kind: "wide", width: "8rem", render: (group) => spark(group.lag?.recent?.records, "Lag over the last hour") },
      { name: "Trend", kind: "wide", render: (group) => h("span", { class: group.lag?.trend?.state === "falling_behind" ? "warn" : "muted" }, group.lag?.trend?.state === "unknown" ? "" : group.lag?.trend?.text ?? "") },
      { name: "State", kind: "wide", width: "8rem", sortBy: (group) => group.state, render: (group) => group.state },
    ],
  });
  const onFilterInput = (event) => {
    state.text = event.target.value;
    history.replaceState(null, "", state.text ? `/groups?find=${encodeURIComponent(state.text)}` : "/groups");
    page.update();
  };
  const view = () => {
    const rows = (state.all ?? []).filter((group) => group.id.toLowerCase().includes(state.text.toLowerCase()));
    return [
      h("div.head", null, h("h1", null, "Groups"), h("span.muted", null, state.all ? plural(rows.length, "group") : "")),
      h("div.tools", null, h("input", { type: "search", "aria-label": "Filter groups by name", placeholder: "Filter by name", value: state.text, oninput: onFilterInput })),
      state.all ? list.view(rows) : h("p.muted", null, page.errorMessage ? "No data available." : "Loading …"),
    ];
  };
  return { title: "Groups", view };
}
