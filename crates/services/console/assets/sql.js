// Questions in SQL, with their rows as they come; and the queries that the cluster keeps at work.

import { lines } from "./ask.js";
import { h } from "./dom.js";
import { plural } from "./words.js";

export function sql(page) {
  const state = { columns: [], rows: [], trouble: null, asking: null, isDone: false };
  async function ask(statement) {
    state.asking?.abort();
    const own = new AbortController();
    Object.assign(state, { columns: [], rows: [], trouble: null, asking: own, isDone: false });
    page.remember({ statement });
    page.update();
    const take = (line) => {
      state.columns = line.columns ?? state.columns;
      if (line.row) state.rows.push(line.row);
      state.trouble = line.trouble ?? state.trouble;
      state.isDone ||= Boolean(line.end);
      page.update();
    };
    try {
      await lines("/api/sql", { statement }, take, AbortSignal.any([own.signal, page.signal]));
    } catch (error) {
      if (error.name === "AbortError") return;
      state.trouble = error.message;
    }
    state.asking = null;
    page.update();
  }
  const submit = (event) => {
    event.preventDefault();
    ask(new FormData(event.target).get("statement").trim());
  };
  const stop = () => {
    state.asking?.abort();
    state.asking = null;
    page.update();
  };
  const typed = (event) => event.key === "Enter" && (event.ctrlKey || event.metaKey) && event.target.form.requestSubmit();
  const view = () => [
    h("h1", null, "SQL"),
    h("form.question", { onsubmit: submit },
      h("textarea", { name: "statement", "aria-label": "Statement", rows: 4, spellcheck: "false", onkeydown: typed, value: page.query.get("statement") ?? "", placeholder: "SELECT city, COUNT(*) AS rides FROM rides GROUP BY city;" }),
      h("div.tools", null, h("button.primary", null, "Ask"), state.asking && h("button", { type: "button", onclick: stop }, "Stop"),
        h("button", { type: "button", onclick: () => ask("SHOW QUERIES;") }, "Queries at work"), h("button", { type: "button", onclick: () => ask("SHOW TOPICS;") }, "Topics"),
        h("span.quiet", { role: "status" }, state.asking ? `${plural(state.rows.length, "row")} so far …` : state.isDone ? plural(state.rows.length, "row") : ""))),
    state.trouble && h("pre.bad", { role: "alert", tabindex: 0 }, state.trouble),
    state.columns.length > 0 && h("div.scroller", { tabindex: 0, role: "region", "aria-label": "Answer" }, h("table.rows.answer", null,
      h("thead", null, h("tr", null, state.columns.map((name) => h("th", { scope: "col" }, name)))),
      h("tbody", null, state.rows.slice(0, 1000).map((row) => h("tr", null, row.map((cell) => h("td", { title: cell }, cell))))))),
    state.rows.length > 1000 && h("p.quiet", null, "The first 1,000 rows are shown."),
  ];
  if (page.query.get("statement")) queueMicrotask(() => ask(page.query.get("statement")));
  return { title: "SQL", view };
}
