// What needs attention, in sentences with the next step; then how large everything is.

import { get, path } from "./ask.js";
import { h } from "./dom.js";
import { readBy, readers } from "./topics.js";
import { count, toRead } from "./words.js";

const WEIGHTS = { error: "Broken", warning: "Look at this" };

const FOUND_MAX = 8;

/** Topics and groups by a part of their names, each with who reads it or how far it is. Enter opens the first. */
function finder(page) {
  const state = { text: "", all: null };
  const load = async () => {
    const [{ topics }, { groups }] = await Promise.all([get("/api/topics", {}, page.signal), get("/api/groups", {}, page.signal)]);
    const by = readers(groups);
    state.all = [
      ...topics.map(([name]) => ({ name, href: path("topics", name), says: ["topic", by.has(name) && [", read by ", readBy(by.get(name))]] })),
      ...groups.map(({ id, lag }) => ({ name: id, href: path("groups", id), says: ["group", lag?.records > 0 && `, ${toRead(lag)} to read`] })),
    ];
  };
  const found = () => {
    const text = state.text.trim().toLowerCase();
    if (!text || !state.all) return [];
    const rank = ({ name }) => (name.toLowerCase() === text ? 0 : name.toLowerCase().startsWith(text) ? 1 : 2);
    return state.all.filter(({ name }) => name.toLowerCase().includes(text)).sort((a, b) => rank(a) - rank(b) || a.name.length - b.name.length).slice(0, FOUND_MAX);
  };
  const type = async (event) => {
    state.text = event.target.value;
    page.update();
    if (!state.all) await page.attempt(load);
  };
  const go = async (event) => {
    event.preventDefault();
    if (!state.all) await page.attempt(load);
    if (found().length) page.go(found()[0].href);
  };
  return () => [
    h("form.tools", { role: "search", onsubmit: go },
      h("input", { type: "search", "aria-label": "Go to a topic or group", placeholder: "Go to a topic or group", value: state.text, oninput: type, autocomplete: "off", spellcheck: "false" })),
    state.text && h("ul.plain.found", { "aria-label": "Found" }, found().map((one) => h("li", { "data-key": one.href }, h("a.row", { href: one.href }, one.name), " ", h("span.quiet", null, one.says)))),
  ];
}

export function overview(page) {
  let found = null;
  const find = finder(page);
  page.every(5000, async () => {
    found = await get("/api/overview", {}, page.signal);
  });
  const note = (one) => h("li", { class: `note ${one.weight}`, "data-key": `${one.about} ${one.text}` },
    h("span.weight", null, WEIGHTS[one.weight]),
    h("p", null, h("a", { href: one.page.startsWith("/groups/") ? path("groups", one.about) : one.page }, one.about), ` ${one.text}.`),
    h("p.next", null, h("span.quiet", null, "Next step: "), one.next));
  const figure = (name, number, href) => h("a.figure", { href }, h("strong", null, typeof number === "string" ? number : count(number)), h("span", null, name));
  const used = (share) => (share === null || share === undefined ? "–" : `${Math.round(share * 100)} %`);
  const view = () => {
    const sizes = found?.sizes ?? {};
    const notes = found?.notes ?? [];
    return [
      h("div.head", null, h("h1", null, "Overview")),
      find(),
      h("div.figures", null, figure("brokers", sizes.brokers, "/cluster"), figure("topics", sizes.topics, "/topics"),
        figure("partitions", sizes.partitions, "/topics"), figure("groups", found?.groups, "/groups"),
        figure("of the fullest disk used", used(found?.disk_used), "/cluster")),
      sizes.why_not && h("p.quiet", null, `The cluster's health is not shown: ${sizes.why_not}.`),
      h("h2", null, "What needs attention"),
      !found && h("p.quiet", null, page.trouble ? "Nothing is known yet." : "Asking the cluster …"),
      found && notes.length === 0 && h("p.fine", null, sizes.why_not ? "Nothing that you may see needs attention." : "Nothing does. Every partition has its leader and all of its replicas, and every group is read."),
      notes.length > 0 && h("ul.notes", null, notes.map(note)),
    ];
  };
  return { title: "Overview", view };
}
