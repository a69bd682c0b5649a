// Consumer groups page: all groups with their state, lag and its trend.

import { path } from "../lib/api.js";
import { spark } from "../lib/chart.js";
import { h } from "../lib/dom.js";
import { UNKNOWN, count, formatLag, formatTimeLag } from "../lib/format.js";
import { lagAge, lagBadge, lagCell, stateBadge } from "../lib/lag.js";
import { wrappedName } from "../lib/names.js";
import { badge, button, emptyState, pageHeader, stats } from "../lib/ui.js";
import { pagedList } from "./paged-list.js";

const COLUMNS = [
  { name: "Group", sort: "name", render: groupName },
  { name: "Type", sort: "type", kind: "wide", width: "6.5rem", render: (group) => group.type || UNKNOWN },
  { name: "State", sort: "state", kind: "wide", width: "9rem", render: (group) => (group.state ? stateBadge(group.state) : UNKNOWN) },
  { name: "Members", sort: "members", kind: "number wide", width: "6.75rem", render: (group) => count(group.members) },
  { name: "Lag", sort: "lag", kind: "number", width: "8rem", render: (group) => lagCell(group.lag) },
  { name: "Time lag", sort: "time_lag", kind: "number", width: "7.5rem", render: (group) => formatTimeLag(group.lag) },
  { name: "Trend", sort: "trend", kind: "wide", width: "17rem", worstFirst: true, render: trend },
];

export function groups(page) {
  const list = pagedList(page, {
    url: "/api/group-list",
    label: "Consumer groups",
    noun: "group",
    id: (group) => group.id,
    columns: COLUMNS,
    defaultSort: "lag",
    summary,
    empty: () => emptyState({
      icon: "Users",
      title: "No consumer groups",
      text: "A group appears here when a consumer joins it or commits offsets, if you are allowed to describe it.",
      action: button("Browse topics", { icon: "Layers", href: "/topics" }),
    }),
  });
  const header = () => pageHeader({ title: "Consumer groups", actions: button("View lineage", { icon: "Workflow", href: "/lineage" }) });
  return { title: "Consumer groups", view: () => [header(), list()] };
}

function summary(totals) {
  const trendStat = (label, value, tone) => (value || totals.with_trend || !totals.groups
    ? { label, value: count(value), tone: value ? tone : null }
    : { label, value: UNKNOWN, hint: "No lag history" });
  return stats([
    { label: "Groups", value: count(totals.groups), hint: `${count(totals.active)} with members` },
    { label: "Total lag", value: formatLag(totals),
      hint: totals.at_ms ? `Samples ${lagAge(totals)} or later` : "Unread records" },
    { label: "Highest time lag", value: formatTimeLag(totals), hint: "Oldest unread record" },
    trendStat("Slow or far behind", totals.behind, "warn"),
    trendStat("Stalled or blocked", totals.stalled, "bad"),
  ]);
}

function groupName({ id, is_internal }) {
  return [h("a.row", { href: path("groups", id) }, wrappedName(id)), is_internal && badge("internal")];
}

function trend({ lag }) {
  return h("span.trend", null, lagBadge(lag) ?? h("span.muted", null, UNKNOWN), spark(lag?.recent?.records, "Lag over the last hour"));
}
