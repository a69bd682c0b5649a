// A mirror's page: its lag by topic and partition, problems, settings, and the commands for the next step.

import { buildUrl, path } from "../lib/api.js";
import { h, table } from "../lib/dom.js";
import { count, duration, plural, time } from "../lib/format.js";
import { nameCell } from "../lib/names.js";
import { badge, button, card, details, grid, icon, pageHeader, stats } from "../lib/ui.js";
import { matchesFilter, urlSearchBox } from "./access-shared.js";
import {
  command, coordinatorWarning, isFinished, mirrorBadges, poll, recordLag, stateBadge, timeLag,
} from "./mirrors.js";

/** The number of messages that are shown before and after the user expands the list. */
const COLLAPSED_MESSAGES = 4;
const MESSAGES_MAX = 500;
/** The number of partitions that a message names. */
const NAMED_PARTITIONS = 3;

/** The icon and its accessible name for each tone of a message, the most serious first. */
const TONES = { bad: ["CircleAlert", "Error"], warn: ["TriangleAlert", "Warning"], muted: ["Info", "Note"] };

const FAILOVER = ["If the source is lost, see what a failover would miss.", "failover NAME --dry-run"];
const DELETE = ["The topics are writable. Deleting the mirror keeps them.", "delete NAME"];

/** The explanations and `thalweg mirror` subcommands for each state. */
const NEXT_STEPS = {
  "mirroring": [["To migrate, stop the source's clients and make the topics writable.", "promote NAME"], FAILOVER, ["Stop copying for now.", "pause NAME"]],
  "paused": [["Continue copying.", "resume NAME"], FAILOVER],
  "promoting": [["The promotion waits until the source is idle and nothing is missing. To cancel it:", "resume NAME"], FAILOVER],
  "failing-over": [["You can cancel the failover while it is still waiting.", "resume NAME"]],
  "stopping": [["The topics are becoming writable, which cannot be canceled. To follow each partition:", "describe NAME --partitions"]],
  "promoted": [DELETE],
  "failed-over": [["Save the report of what may be missing.", "describe NAME"], DELETE],
};

export function mirror(page) {
  const name = page.parts[1];
  const result = poll(page, path("api", "mirrors", name));
  const [messages, lag] = [messageCard(page), lagCard(page)];
  const content = (data) => [
    data.progress ? [keyFigures(data), messages(data), lag(data)] : coordinatorWarning(),
    grid(nextSteps(page, data), settingsCard(data)),
  ];
  const view = () => {
    const { data } = result;
    const header = pageHeader({ title: name, parent: { label: "Mirrors", href: "/mirrors" }, badges: data && mirrorBadges(data) });
    return [header, data ? content(data) : result.placeholder()];
  };
  return { title: name, view };
}

function keyFigures(data) {
  const { progress } = data;
  // Ages use the coordinator's clock, because the browser's may differ.
  const age = (at) => `${duration(Math.max(1, progress.time - at) / 1000)} ago`;
  const contact = progress.source_contact_time;
  const recoveryPoint = () => {
    if (!progress.has_transactions) return { value: "Not needed", hint: "No transactions" };
    if (progress.recovery_point_time === null) return { value: "None", tone: "warn", hint: "Transactions may be incomplete" };
    return { value: age(progress.recovery_point_time), hint: `${progress.has_exact_group_offsets ? "Exact" : "At-least-once"} group offsets` };
  };
  return stats([
    { label: isFinished(data) ? "Records known to be missing" : "Lag", value: recordLag(progress), hint: "As of the last contact" },
    !isFinished(data) && { label: "Time lag", value: timeLag(progress), hint: "Slowest partition" },
    { label: "Last contact", value: contact === null ? "Never" : age(contact), hint: contact !== null && time(contact, false) },
    { label: "Recovery point", ...recoveryPoint() },
    { label: "Topics", value: count(progress.topics.filter((topic) => !topic.earlier_cutover).length), hint: `${plural(progress.groups, "group")}, ${plural(progress.acls, "ACL")}` },
  ]);
}

/** Returns all messages, the most serious first. Partitions with the same reason or incident share one message. */
function collectMessages({ problems, waiting_for: waitingFor, notes, topics }) {
  const shared = new Map();
  const add = (tone, text, partition) => {
    if (!shared.has(text)) shared.set(text, { tone, text, partitions: [] });
    shared.get(text).partitions.push(partition);
  };
  for (const { name, partitions } of topics) {
    for (const { partition, state, reason, last_incident: incident } of partitions) {
      if (reason) add(state === "failed" ? "bad" : "warn", reason, `${name}-${partition}`);
      if (incident) add("muted", incident, `${name}-${partition}`);
    }
  }
  const subject = ({ partitions }) => partitions.slice(0, NAMED_PARTITIONS).join(", ")
    + (partitions.length > NAMED_PARTITIONS ? ` and ${count(partitions.length - NAMED_PARTITIONS)} more` : "");
  const all = [
    ...problems.map((text) => ({ tone: "bad", text })),
    ...waitingFor.filter((text) => !problems.includes(text)).map((text) => ({ tone: "warn", subject: "The cutover is waiting", text })),
    ...notes.map((text) => ({ tone: "muted", text })),
    ...[...shared.values()].map((message) => ({ ...message, subject: subject(message) })),
  ];
  return Object.keys(TONES).flatMap((tone) => all.filter((message) => message.tone === tone));
}

function messageCard(page) {
  const state = { progress: null, messages: [], isExpanded: false };
  const onclick = () => {
    state.isExpanded = !state.isExpanded;
    page.update();
  };
  const item = ({ tone, subject, text }) => h("li", null,
    h("span", { class: tone, role: "img", "aria-label": TONES[tone][1] }, icon(TONES[tone][0])),
    h("p", null, subject ? [h("strong", null, subject), `: ${text}`] : text.replace(/^./, (first) => first.toUpperCase())));
  return (data) => {
    // Scrolling a table redraws the page, which must not visit every partition again.
    if (data.progress !== state.progress) Object.assign(state, { progress: data.progress, messages: collectMessages(data.progress) });
    const { messages, isExpanded } = state;
    const toggle = messages.length > COLLAPSED_MESSAGES
      && button(isExpanded ? "Show fewer" : "Show more", { small: true, "aria-expanded": String(isExpanded), onclick });
    // The container always exists, so that the table below it keeps its focus and scroll position.
    return h("div", { hidden: !messages.length },
      card({ title: isFinished(data) ? "Problems and notes at the cutover" : "Problems and notes", actions: toggle, flush: true },
        h("ul.problems", null,
          messages.slice(0, isExpanded ? MESSAGES_MAX : COLLAPSED_MESSAGES).map(item),
          isExpanded && messages.length > MESSAGES_MAX
            && h("li.muted", null, `Run thalweg mirror describe to see ${count(messages.length - MESSAGES_MAX)} more.`))));
  };
}

function topicStates({ partitions }) {
  const byState = Object.entries(Object.groupBy(partitions, ({ state }) => state));
  return byState.map(([state, { length }]) => stateBadge(state, byState.length > 1 && length));
}

const numberColumn = (name, key, kind) => ({ name, kind, sortBy: (row) => row[key], render: (row) => count(row[key]) });
const LAG_COLUMNS = [
  { ...numberColumn("Lag", "lag", "number"), render: recordLag },
  { name: "Time lag", kind: "number", sortBy: (row) => row.time_lag_ms, render: timeLag },
];

const PARTITION_COLUMNS = [
  { name: "Partition", sortBy: (row) => row.partition, render: (row) => String(row.partition) },
  { name: "State", sortBy: (row) => row.state, render: (row) => h("span", { title: row.reason }, stateBadge(row.state)) },
  numberColumn("Source end offset", "source_end_offset", "number wide"),
  numberColumn("Mirrored end offset", "mirrored_end_offset", "number wide"),
  ...LAG_COLUMNS,
];

/** Creates the card with the lag of all topics, or of the partitions of the topic that the URL selects. */
function lagCard(page) {
  const url = (topic) => buildUrl(path("mirrors", page.parts[1]), { topic });
  const partitions = table(page, { label: "Mirrored partitions", columns: PARTITION_COLUMNS, id: (row) => String(row.partition) });
  const topics = table(page, {
    label: "Mirrored topics",
    id: (row) => row.name,
    sortColumn: 4,
    descending: true,
    empty: () => h("p.empty", null, page.query.get("filter") ? "No topic matches the filter." : "The mirror has no topics."),
    columns: [
      { name: "Topic", width: "40%", sortBy: (row) => row.name, render: (row) => nameCell(url(row.name), row.name) },
      { name: "State", kind: "wide", width: "24%", render: topicStates },
      { name: "Partitions", kind: "number wide", sortBy: (row) => row.partitions.length, render: (row) => count(row.partitions.length) },
      ...LAG_COLUMNS,
    ],
  });
  return ({ progress }) => {
    const topic = progress.topics.find(({ name }) => name === page.query.get("topic"));
    if (!topic) {
      const rows = page.query.get("filter") ? progress.topics.filter(({ name }) => matchesFilter(page, name)) : progress.topics;
      return card({ title: "Topics", actions: urlSearchBox(page, "Filter topics by name"), flush: true }, topics.view(rows));
    }
    const actions = [
      button("All topics", { icon: "ChevronLeft", small: true, href: url(null) }),
      button("Open topic", { icon: "Layers", small: true, href: path("topics", topic.name) }),
    ];
    return card({ title: `Partitions of ${topic.name}`, actions, flush: true }, partitions.view(topic.partitions));
  };
}

function nextSteps(page, { name, state }) {
  const step = ([text, subcommand]) => h("div", null, h("p", null, text), command(page, `thalweg mirror ${subcommand.replace("NAME", name)}`));
  return card({ title: "Next steps", subtitle: "Run these commands against this cluster." }, NEXT_STEPS[state]?.map(step));
}

function settingsCard({ source, source_cluster_id: clusterId, settings }) {
  const others = Object.entries(settings).filter(([name]) => name !== "bootstrap.servers");
  const value = (text) => (text === null ? badge("hidden") : h("span.data", null, text || h("em", null, "empty")));
  return card({ title: "Settings", subtitle: "All other settings have their defaults." },
    details([["Source", source], ["Source cluster ID", clusterId], ...others].map(([name, text]) => [name, value(text)])));
}
