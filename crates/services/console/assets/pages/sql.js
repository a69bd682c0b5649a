// SQL page: runs statements, streams their results and lists running queries.

import { lines } from "../lib/api.js";
import { h } from "../lib/dom.js";
import { plural } from "../lib/format.js";

export function sql(page) {
  const state = { columns: [], rows: [], warnings: [], message: null, settings: null, errorMessage: null, activeRequest: null, isDone: false };
  // A statement from the page's URL is sent with GET, which the server accepts only if the statement changes nothing.
  async function run(statement, isFromUrl = false) {
    state.activeRequest?.abort();
    const controller = new AbortController();
    Object.assign(state, { columns: [], rows: [], warnings: [], message: null, errorMessage: null, activeRequest: controller, isDone: false });
    page.setQuery({ statement });
    page.update();
    const onLine = (line) => {
      state.columns = line.columns ?? state.columns;
      if (line.row) state.rows.push(line.row);
      if (line.warning) state.warnings.push(line.warning);
      if ("message" in line) state.message = line.message || "Done";
      state.settings = line.settings ?? state.settings;
      state.errorMessage = line.error_message ?? state.errorMessage;
      state.isDone ||= Boolean(line.end);
      page.update();
    };
    try {
      const signal = AbortSignal.any([controller.signal, page.signal]);
      if (isFromUrl) await lines("/api/sql", { statement }, onLine, signal);
      else await lines("/api/sql", {}, onLine, signal, { statement, settings: state.settings });
    } catch (error) {
      if (error.name === "AbortError") return;
      state.errorMessage = error.message;
    }
    state.activeRequest = null;
    page.update();
  }
  const submit = (event) => {
    event.preventDefault();
    run(new FormData(event.target).get("statement").trim());
  };
  const stop = () => {
    state.activeRequest?.abort();
    state.activeRequest = null;
    page.update();
  };
  const onKeyDown = (event) => event.key === "Enter" && (event.ctrlKey || event.metaKey) && event.target.form.requestSubmit();
  const view = () => [
    h("h1", null, "SQL"),
    h("form.sql-form", { onsubmit: submit },
      h("textarea", { name: "statement", "aria-label": "Statement", rows: 4, spellcheck: "false", onkeydown: onKeyDown, value: page.query.get("statement") ?? "", placeholder: "SELECT city, COUNT(*) AS rides FROM rides GROUP BY city;" }),
      h("div.tools", null, h("button.primary", null, "Run"), state.activeRequest && h("button", { type: "button", onclick: stop }, "Stop"),
        h("button", { type: "button", onclick: () => run("SHOW QUERIES;") }, "Running queries"), h("button", { type: "button", onclick: () => run("SHOW TOPICS;") }, "Topics"),
        h("span.muted", { role: "status" }, state.activeRequest ? `${plural(state.rows.length, "row")} so far …` : state.isDone ? state.message ?? plural(state.rows.length, "row") : ""))),
    state.errorMessage && h("pre.bad", { role: "alert", tabindex: 0 }, state.errorMessage),
    state.warnings.length > 0 && h("div.notice", { role: "status" }, state.warnings.map((warning) => h("p", null, `Warning: ${warning}`))),
    state.columns.length > 0 && h("div.scroller", { tabindex: 0, role: "region", "aria-label": "Results" }, h("table.rows.results", null,
      h("thead", null, h("tr", null, state.columns.map((name) => h("th", { scope: "col" }, name)))),
      h("tbody", null, state.rows.slice(0, 1000).map((row) => h("tr", null, row.map((cell) => h("td", { title: cell }, cell))))))),
    state.rows.length > 1000 && h("p.muted", null, "Showing the first 1,000 rows."),
  ];
  if (page.query.get("statement")) queueMicrotask(() => run(page.query.get("statement"), true));
  return { title: "SQL", view };
}
