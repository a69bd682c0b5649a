// Overview page: cluster statistics, and problems with their suggested actions.

import { get, path } from "../lib/api.js";
import { h } from "../lib/dom.js";
import { consumerSummary, consumersByTopic } from "./topics.js";
import { count, formatLag } from "../lib/format.js";

const SEVERITY_LABELS = { error: "Error", warning: "Warning" };

const SEARCH_RESULTS_MAX = 8;

/** Creates the search box for topics and groups. Results show a topic's consumers or a group's lag. Enter opens the first. */
function quickSearch(page) {
  const state = { text: "", all: null };
  const load = async () => {
    const [{ topics }, { groups }] = await Promise.all([get("/api/topics", {}, page.signal), get("/api/groups", {}, page.signal)]);
    const groupsByTopic = consumersByTopic(groups);
    state.all = [
      ...topics.map(([name]) => ({ name, href: path("topics", name), description: ["topic", groupsByTopic.has(name) && [", consumed by ", consumerSummary(groupsByTopic.get(name))]] })),
      ...groups.map(({ id, lag }) => ({ name: id, href: path("groups", id), description: ["group", lag?.records > 0 && `, lag ${formatLag(lag)}`] })),
    ];
  };
  const matches = () => {
    const text = state.text.trim().toLowerCase();
    if (!text || !state.all) return [];
    const rank = ({ name }) => (name.toLowerCase() === text ? 0 : name.toLowerCase().startsWith(text) ? 1 : 2);
    return state.all.filter(({ name }) => name.toLowerCase().includes(text)).sort((a, b) => rank(a) - rank(b) || a.name.length - b.name.length).slice(0, SEARCH_RESULTS_MAX);
  };
  const onInput = async (event) => {
    state.text = event.target.value;
    page.update();
    if (!state.all) await page.attempt(load);
  };
  const go = async (event) => {
    event.preventDefault();
    if (!state.all) await page.attempt(load);
    if (matches().length) page.go(matches()[0].href);
  };
  return () => [
    h("form.tools", { role: "search", onsubmit: go },
      h("input", { type: "search", "aria-label": "Go to a topic or group", placeholder: "Go to a topic or group", value: state.text, oninput: onInput, autocomplete: "off", spellcheck: "false" })),
    state.text && h("ul.plain.search-results", { "aria-label": "Search results" }, matches().map((item) => h("li", { "data-key": item.href }, h("a.row", { href: item.href }, item.name), " ", h("span.muted", null, item.description)))),
  ];
}

export function overview(page) {
  let data = null;
  const find = quickSearch(page);
  page.every(5000, async () => {
    data = await get("/api/overview", {}, page.signal);
  });
  const problem = (item) => h("li", { class: `note ${item.severity}`, "data-key": `${item.subject} ${item.text}` },
    h("span.severity", null, SEVERITY_LABELS[item.severity]),
    h("p", null, h("a", { href: item.page.startsWith("/groups/") ? path("groups", item.subject) : item.page }, item.subject), ` ${item.text}.`),
    h("p.next", null, h("span.muted", null, "Suggested action: "), item.next));
  const stat = (name, number, href) => h("a.stat", { href }, h("strong", null, typeof number === "string" ? number : count(number)), h("span", null, name));
  const used = (fraction) => (fraction === null || fraction === undefined ? "–" : `${Math.round(fraction * 100)} %`);
  const view = () => {
    const sizes = data?.sizes ?? {};
    const notes = data?.notes ?? [];
    return [
      h("div.head", null, h("h1", null, "Overview")),
      find(),
      h("div.stats", null, stat("brokers", sizes.brokers, "/cluster"), stat("topics", sizes.topics, "/topics"),
        stat("partitions", sizes.partitions, "/topics"), stat("groups", data?.groups, "/groups"),
        stat("highest disk usage", used(data?.disk_used), "/cluster")),
      sizes.error_message && h("p.muted", null, `Cluster health is unavailable: ${sizes.error_message}.`),
      h("h2", null, "Problems"),
      !data && h("p.muted", null, page.errorMessage ? "No data available." : "Loading …"),
      data && notes.length === 0 && h("p.success", null, sizes.error_message ? "No problems found in the resources that you are authorized to see." : "No problems found. No partitions are offline or under-replicated, and no consumer group is stalled."),
      notes.length > 0 && h("ul.notes", null, notes.map(problem)),
    ];
  };
  return { title: "Overview", view };
}
