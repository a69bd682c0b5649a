// Overview page: key figures, problems with their suggested actions, charts, brokers and the groups with the most lag.

import { get, path } from "../lib/api.js";
import { h } from "../lib/dom.js";
import { UNKNOWN, count, formatLag, formatTimeLag, plural, size } from "../lib/format.js";
import { lagBadge, lagCell, stateBadge } from "../lib/lag.js";
import { wrappedName } from "../lib/names.js";
import { badge, bar, button, callout, card, emptyState, grid, icon, loading, pageHeader, searchBox, segmented, simpleTable, stats } from "../lib/ui.js";
import { description as withCode } from "./configs.js";
import { byteRate, charts, highestDiskUsage, onlineCount, pageSampler, percent, recordRate } from "./overview-charts.js";

const PERIODS = { "15m": 900_000, "1h": 3_600_000, "6h": 21_600_000, "24h": 86_400_000 };
const DEFAULT_PERIOD = "15m";
const SEARCH_RESULTS_MAX = 8;
/** The number of problems that are shown until the user expands the list. */
const COLLAPSED_PROBLEMS = 4;

/** Returns the topics and groups whose name contains `text`, the best match first. */
async function search(text, signal) {
  const parameters = { find: text, limit: 100, cached: true };
  const [topics, groups] = await Promise.all(["/api/topic-list", "/api/group-list"].map((url) => get(url, parameters, signal)));
  const consumer = (group) => `${group.id} (lag ${formatLag(group)})`;
  const topic = ({ name, consumers }) => ({
    name,
    href: path("topics", name),
    description: consumers?.length ? `topic, consumed by ${consumers.map(consumer).join(", ")}` : "topic",
  });
  const group = ({ id, lag }) => ({ name: id, href: path("groups", id), description: lag?.records > 0 || lag?.unreachable > 0 ? `group, lag ${formatLag(lag)}` : "group" });
  const rank = ({ name }) => (name.toLowerCase().startsWith(text.toLowerCase()) ? 0 : 1);
  const matches = [...topics.rows.map(topic), ...groups.rows.map(group)];
  return matches.sort((a, b) => rank(a) - rank(b) || a.name.length - b.name.length).slice(0, SEARCH_RESULTS_MAX);
}

/** Creates the search box for topics and groups. Enter opens the first result. */
function quickSearch(page) {
  const state = { text: "", results: null };
  const load = async () => {
    const text = state.text.trim();
    const results = text ? await search(text, page.signal) : null;
    if (text === state.text.trim()) state.results = results;
  };
  const onInput = (event) => {
    state.text = event.target.value;
    page.attempt(load);
  };
  const go = async (event) => {
    event.preventDefault();
    await page.attempt(load);
    if (state.results?.length) page.go(state.results[0].href);
  };
  const result = ({ name, href, description }) => h("li", { "data-key": href }, h("a.row", { href }, name), " ", h("span.muted", null, description));
  return () => h("form.quick-search", { role: "search", onsubmit: go },
    searchBox("Go to a topic or group", { oninput: onInput }),
    state.results && h("ul.plain.search-results", { "aria-label": "Search results" },
      state.results.length ? state.results.map(result) : h("li.muted", null, "No topic or group matches.")));
}

export function overview(page) {
  const state = { data: null, isExpanded: false };
  const sampler = pageSampler();
  const searchView = quickSearch(page);
  const period = () => (Object.hasOwn(PERIODS, page.query.get("period")) ? page.query.get("period") : DEFAULT_PERIOD);
  const load = async () => {
    const requested = period();
    const data = await get("/api/overview", { since: PERIODS[requested] }, page.signal);
    if (!data.history) sampler.add(data);
    if (requested === period()) state.data = data;
  };
  page.every(5000, load);
  const selectPeriod = (name) => {
    page.setQuery({ period: name !== DEFAULT_PERIOD && name }, { replace: true });
    page.update();
    page.attempt(load);
  };
  const toggleProblems = () => {
    state.isExpanded = !state.isExpanded;
    page.update();
  };
  const view = () => {
    const { data } = state;
    const periods = segmented("Time range", Object.keys(PERIODS).map((name) => [name, name]), period(), selectPeriod);
    const header = pageHeader({ title: "Overview", badges: data && versionBadges(data.brokers), actions: [searchView(), periods] });
    if (!data) return [header, loading(page)];
    const history = data.history ?? sampler.history(PERIODS[period()]);
    return [
      header,
      keyFigures(data, history),
      problems(data, state.isExpanded, toggleProblems),
      charts(history),
      historyNote(data),
      grid(groupTable(data.groups), brokerTable(data.brokers)),
    ];
  };
  return { title: "Overview", view };
}

const versionBadges = (brokers) => [...new Set(brokers.map((broker) => broker.version).filter(Boolean))].map((version) => badge(`Thalweg ${version}`));

function keyFigures({ brokers, sizes, groups }, history) {
  const latest = (field) => history[field]?.at(-1);
  const online = onlineCount(brokers);
  const diskUsed = highestDiskUsage(brokers);
  const logBytes = brokers.reduce((sum, broker) => sum + broker.bytes, 0);
  return stats([
    { label: "Brokers online", value: `${online} of ${brokers.length}`, tone: online < brokers.length ? "bad" : null, href: "/cluster",
      hint: online < brokers.length ? `${brokers.length - online} offline` : "None offline" },
    { label: "Topics (with internal)", value: count(sizes.topics), href: "/topics",
      hint: plural(sizes.partitions, "partition") },
    history.bytes_in
      ? { label: "Produced", value: byteRate(latest("bytes_in")), hint: `Records: ${recordRate(latest("records_in"))}` }
      : { label: "Records produced", value: recordRate(latest("records_in")), hint: "From end offsets" },
    history.bytes_out && { label: "Consumed", value: byteRate(latest("bytes_out")), hint: `Records: about ${recordRate(latest("records_out"))}` },
    { label: "Total lag", value: formatLag(groups.lag), hint: groups.count >= 0 && plural(groups.count, "consumer group"), href: "/groups" },
    diskUsed !== null && { label: "Fullest disk", value: percent(diskUsed), tone: diskUsed > 0.9 ? "bad" : null,
      hint: `${size(logBytes)} of logs ${online < brokers.length ? "on online brokers" : "in total"}`,
      href: "/cluster" },
  ]);
}

function problem({ severity, subject, text, next, page }) {
  const isError = severity === "error";
  return h("li", { "data-key": `${subject} ${text}` },
    h("span", { class: isError ? "bad" : "warn", role: "img", "aria-label": isError ? "Error" : "Warning" }, icon(isError ? "CircleAlert" : "TriangleAlert")),
    h("p", null, h("a.row", { href: page.startsWith("/groups/") ? path("groups", subject) : page }, subject), withCode(` ${text}. `),
      h("span.muted", null, withCode(`${next[0].toUpperCase()}${next.slice(1)}.`))));
}

/** Explains what could not be checked. Returns an empty string if every check has run. */
function uncheckedNote({ health_failure: failure, groups }) {
  const sentences = [];
  if (failure?.is_denied) {
    sentences.push("Checking controllers, disks and other users' topics needs the Describe permission on the cluster.");
  } else if (failure) {
    sentences.push(`The health check failed: ${failure.error_message}.`);
  }

  if (groups.error_message) sentences.push(`Consumer groups are unavailable: ${groups.error_message}.`);
  if (groups.without_time_lag > 0) {
    sentences.push(`The time lag of ${plural(groups.without_time_lag, "group")} with lag is unknown.`);
  }
  return sentences.join(" ");
}

/** Renders the status if no check has reported a problem. It claims good health only if all of them have run. */
function statusWithoutProblems(brokers, unchecked) {
  // A broker can stop responding between the health check and the request for its status.
  const offline = brokers.length - onlineCount(brokers);
  if (offline > 0) {
    return callout("warn", h("strong", null, `${plural(offline, "broker")} did not respond.`), ` ${unchecked}`);
  }

  if (unchecked) return callout("info", h("strong", null, "Only some checks could run."), ` ${unchecked}`);
  return callout("good", h("strong", null, "No problems found."),
    " All partitions that you can see are online and in sync, and no consumer group is far behind.");
}

function problems(data, isExpanded, onToggle) {
  const { notes, groups, brokers } = data;
  const unchecked = uncheckedNote(data);
  if (!notes.length) return statusWithoutProblems(brokers, unchecked);

  const total = notes.length + (groups.omitted_notices ?? 0);
  const toggle = button(isExpanded ? "Show fewer" : `Show all ${count(total)}`, { small: true, "aria-expanded": String(isExpanded), onclick: onToggle });
  return card({ title: "Needs attention", actions: total > COLLAPSED_PROBLEMS && toggle, flush: true },
    h("ul.problems", null,
      (isExpanded ? notes : notes.slice(0, COLLAPSED_PROBLEMS)).map(problem),
      isExpanded && groups.omitted_notices > 0 && h("li", null, h("a", { href: "/groups" }, `${plural(groups.omitted_notices, "more group")} with lag`)),
      unchecked && h("li.muted", null, unchecked)));
}

/** Explains what the charts lack, if anything. */
function historyNote({ history, brokers, end_offsets: offsets }) {
  if (history?.times.length < 2) return h("p.muted", null, "Charts appear when the brokers have more history.");
  if (history) {
    const missing = brokers.filter((broker) => !broker.has_history).map((broker) => broker.id);
    return missing.length > 0 && callout("info", `The charts leave out the traffic, lag and disks of brokers that report no history: ${missing.join(", ")}.`);
  }
  const reason = brokers.some((broker) => broker.version)
    ? "The brokers' history, with bytes per second and latency, requires the Describe permission on the cluster."
    : "Apache Kafka reports neither history, bytes per second, latency nor whether a group is stalled.";
  return h("p.muted", null, `${reason} Charts appear as this page takes its own samples.`,
    offsets.error_message && ` End offsets are unavailable: ${offsets.error_message}.`);
}

function groupTable({ top = [] }) {
  return card({ title: "Groups with the most lag", actions: button("All groups", { href: "/groups", small: true }), flush: true },
    simpleTable({
      label: "Groups with the most lag",
      rows: top,
      id: (group) => group.id,
      empty: emptyState({ icon: "Users", title: "No consumer groups", text: "A group appears here when it has committed offsets." }),
      columns: [
        { name: "Group", render: (group) => h("a.row", { href: path("groups", group.id) }, wrappedName(group.id)) },
        { name: "Status", kind: "wide", render: (group) => lagBadge(group.lag) ?? stateBadge(group.state) },
        { name: "Lag", kind: "number", render: (group) => lagCell(group.lag) },
        { name: "Time lag", kind: "number", render: (group) => formatTimeLag(group.lag) },
      ],
    }));
}

function brokerTable(brokers) {
  const version = (broker) => broker.version ?? (broker.is_online ? h("span.muted", { title: "Only Thalweg brokers report a version" }, "Kafka") : UNKNOWN);
  const disk = ({ disk_used: used }) => [used !== null && bar(used, 1, "Disk usage"), percent(used)];
  const hasSizes = brokers.some((broker) => broker.bytes !== null);
  return card({ title: "Brokers", actions: button("Cluster", { href: "/cluster", small: true }), flush: true },
    h("div.overview-brokers", null, simpleTable({
      label: "Brokers",
      rows: brokers,
      id: (broker) => String(broker.id),
      columns: [
        { name: "Broker", render: (broker) => [h("strong", null, String(broker.id)), " ", h("span.muted", { title: broker.rack && `Rack ${broker.rack}` }, broker.address)] },
        { name: "Status", render: (broker) => (broker.is_online ? badge("Online", "good") : badge("Offline", "bad")) },
        { name: "Version", render: version },
        hasSizes && { name: "Logs", kind: "number wide", render: (broker) => size(broker.bytes) },
        hasSizes && { name: "Disk", kind: "number wide", render: disk },
      ].filter(Boolean),
    })));
}
