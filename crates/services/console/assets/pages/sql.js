// SQL page: the editor with its results, catalog and history, and the tab of running queries.

import { lines } from "../lib/api.js";
import { openDialog } from "../lib/dialog.js";
import { h } from "../lib/dom.js";
import { badge, button, callout, card, pageHeader, segmented, select, tabs } from "../lib/ui.js";
import { catalogTree, createCatalog, examplesCard } from "./sql-catalog.js";
import { Draft } from "./sql-draft.js";
import { previewDrop } from "./sql-drop.js";
import { createEditor } from "./sql-editor.js";
import { addToHistory, historyList } from "./sql-history.js";
import { errorOffset, mayContainSecret, withoutComments } from "./sql-language.js";
import { queriesView } from "./sql-queries.js";
import { Result } from "./sql-results.js";

const URL_STATEMENT_LENGTH_MAX = 2000;
const RUN_HINT = "Runs the selection, or else the statement at the cursor";
const OFFSET_RESET = "auto.offset.reset";

const DESTRUCTIVE = /^(DROP|TERMINATE)\b/i;
const TERMINATE_EFFECT = "Stops queries permanently, and deletes their state, consumer groups and dead-letter topics.";

/** The current user's `Draft`. */
let draft = null;

export function sql(page) {
  const isQueries = page.parts[1] === "queries";
  const header = () => [
    pageHeader({ title: "SQL", subtitle: "Query topics, follow them live, and transform them continuously." }),
    tabs("SQL views", [
      { label: "Editor", href: "/sql", current: !isQueries },
      { label: "Running queries", href: "/sql/queries", current: isQueries },
    ]),
  ];
  if (isQueries) return { title: "Running queries", view: queriesView(page, header) };
  let workbench = null;
  // The draft belongs to a user, so the editor waits for the session.
  const view = () => {
    if (page.session.user && page.session.user !== draft?.user) {
      draft = new Draft(page.session);
      workbench = null;
    }
    if (page.session.user) workbench ??= createWorkbench(page);
    return [header(), workbench?.()];
  };
  return { title: "SQL", view };
}

/** Runs statements, and holds the result of the last one. */
class Runner {
  result = null;
  #controller = null;

  constructor(page, catalog, editor) {
    Object.assign(this, { page, catalog, editor });
  }

  get isRunning() {
    return this.result?.status === "running";
  }

  stop() {
    this.#controller?.abort();
    this.result?.finish("stopped");
    this.page.update();
  }

  /** Runs statements in order until one fails, after a confirmation if any is destructive. */
  run(statements) {
    const destructive = statements.filter(({ text }) => DESTRUCTIVE.test(withoutComments(text)));
    if (!destructive.length || this.page.session.read_only) return void this.#runAll(statements);

    const review = async () => {
      const effects = [];
      // One at a time, because the server limits the concurrent statements of a user.
      for (const { text } of destructive) {
        const isDrop = /^DROP/i.test(withoutComments(text));
        const effect = isDrop ? (await previewDrop(text, draft.settings)).effect : TERMINATE_EFFECT;
        effects.push(h("pre", null, text), effect);
      }
      const note = "These are the effects as of now. Earlier statements of the script can change those of later ones.";
      return [effects, destructive.at(-1) !== statements[0] && callout("info", note)];
    };
    const submit = () => void this.#runAll(statements);
    openDialog(this.page, { title: "Run a destructive statement", action: "Run", danger: true, review, submit });
  }

  /** Runs a statement from the page's URL with GET, which the server accepts only if the statement changes nothing. */
  runFromUrl(statement) {
    this.#execute(statement, (onLine, signal) => lines("/api/sql", { statement: statement.text }, onLine, signal));
  }

  async #runAll(statements) {
    for (const statement of statements) {
      const { text } = statement;
      addToHistory(this.page, text);
      const send = (onLine, signal) => lines("/api/sql", {}, onLine, signal, { statement: text, settings: draft.settings });
      const result = await this.#execute(statement, send);
      if (result.errorMessage || result.status !== "done") return;
    }
  }

  async #execute(statement, send) {
    this.stop();
    this.editor.clearError();
    const { page } = this;
    const [controller, result] = [new AbortController(), new Result(page, statement.text)];
    [this.#controller, this.result] = [controller, result];
    const onLine = (line) => {
      if (result.status !== "running") return;
      if (line.settings) draft.settings = line.settings;
      if (line.columns) this.#share(line.columns.length > 0 && statement.text);
      if (!result.addLine(line)) this.stop();
      page.update();
    };
    const clock = setInterval(() => page.update(), 1000);
    try {
      await send(onLine, AbortSignal.any([controller.signal, page.signal]));
      if (result.status === "running") result.errorMessage = "the connection was lost before the statement finished";
    } catch (error) {
      if (error.name !== "AbortError") result.errorMessage = error.message;
      if (error.status === 401) page.refresh();
    }
    clearInterval(clock);
    result.finish("stopped");
    const offset = errorOffset(statement.text, result.errorMessage ?? "");
    if (offset !== null) this.editor.markError(statement, offset);
    if (result.message) this.catalog.reload();
    page.update();
    return result;
  }

  /** Puts a statement that returns rows in the URL, so that you can share it. */
  #share(text) {
    const isShareable = text && text.length <= URL_STATEMENT_LENGTH_MAX && !mayContainSecret(text);
    this.page.setQuery({ statement: isShareable ? text : null }, { replace: true });
  }
}

function createWorkbench(page) {
  const linkedText = page.query.get("statement")?.replace(/\r\n?/g, "\n");
  const linked = linkedText && { text: linkedText, from: draft.include(linkedText) };
  const catalog = createCatalog(page);
  const onChange = (text) => {
    draft.text = text;
    page.update();
  };
  const editor = createEditor({ text: draft.text, catalog, onChange, onRun: () => runner.run(editor.selectedStatements()) });
  const runner = new Runner(page, catalog, editor);
  const onRun = (statement) => {
    editor.append(statement);
    runner.run(editor.selectedStatements());
  };
  const side = sidePanel(page, catalogTree(page, catalog, { onInsert: editor.insert, onRun }), editor);
  if (linked) runner.runFromUrl(linked);
  return () => h("div.workbench", { "data-key": "workbench" },
    h("div.stack", null,
      h("div.card", { "data-key": "editor" }, editor.view(), runBar(page, runner)),
      catalog.state.data?.has_server === false && callout("info", "This cluster has no SQL server, so you can only query topics. ",
        "To create streams, tables and views, start a node with ", h("code", null, "--sql"), "."),
      runner.result?.view() ?? examplesCard(page, catalog, { onRun, onAppend: editor.append })),
    side());
}

function runBar(page, runner) {
  const { editor, catalog } = runner;
  const statements = editor.allStatements();
  const runSelected = () => runner.run(editor.selectedStatements());
  const showExamples = () => {
    runner.stop();
    runner.result = null;
  };
  return h("div.tools.run-bar", null,
    button("Run", { kind: "primary", icon: "Play", title: RUN_HINT, disabled: !statements.length, onclick: runSelected }),
    statements.length > 1 && button("Run all", { "data-key": "all", onclick: () => runner.run(statements) }),
    runner.isRunning && button("Stop", { icon: "Square", "data-key": "stop", onclick: () => runner.stop() }),
    h("span.hint.wide", { title: RUN_HINT }, h("kbd", null, "Ctrl+Enter"), " to run"),
    h("div.actions.end", null,
      catalog.state.data?.has_server && sessionSettings(page),
      runner.result && button("Examples", { kind: "ghost", icon: "BookOpen", "data-key": "examples", onclick: showExamples })));
}

/** Renders the properties and variables that are sent with each statement. */
function sessionSettings(page) {
  const { properties, sessionVariables } = draft.settings;
  const names = Object.keys({ ...properties, ...sessionVariables }).filter((name) => name !== OFFSET_RESET);
  const onchange = (event) => {
    draft.settings = { sessionVariables, properties: { ...properties, [OFFSET_RESET]: event.target.value } };
    page.update();
  };
  const options = [["earliest", "From the beginning"], ["latest", "Only new records"]];
  return [
    names.map((name) => badge(name, "info", "Applies to your statements until you remove it with UNSET or UNDEFINE")),
    h("label.check", { "data-key": "start" }, h("span.hint", null, "Continuous queries"),
      select(options, { value: properties?.[OFFSET_RESET] ?? "earliest", onchange })),
  ];
}

function sidePanel(page, tree, editor) {
  let current = "catalog";
  const choose = (choice) => {
    current = choice;
    page.update();
  };
  return () => h("div.sql-side", null, card({},
    segmented("Side panel", [["catalog", "Catalog"], ["history", "History"]], current, choose),
    current === "catalog" ? tree() : historyList(page, editor.append)));
}
