// The SQL editor: CodeMirror with highlighting, completion and a mark at the position of an error.

import { h } from "../lib/dom.js";
import * as cm from "../vendor/codemirror.js";
import { withStatement } from "./sql-draft.js";
import { BUILT_INS, KEYWORDS, TYPES, quoteName, sourceName, splitStatements } from "./sql-language.js";

/** The maximum number of sources in a statement whose columns are loaded for completion. */
const COMPLETED_SOURCES_MAX = 6;

const spec = (words) => words.join(" ").toLowerCase();
const dialect = cm.SQLDialect.define({ keywords: spec(KEYWORDS), types: spec(TYPES), builtin: spec(BUILT_INS), identifierQuotes: '"`' });

const highlighting = cm.HighlightStyle.define([
  { tag: [cm.tags.keyword, cm.tags.null, cm.tags.bool], color: "var(--accent)", fontWeight: "600" },
  { tag: [cm.tags.typeName, cm.tags.standard(cm.tags.name)], color: "light-dark(#7239c0, #c9a5fb)" },
  { tag: cm.tags.string, color: "var(--good)" },
  { tag: cm.tags.special(cm.tags.string), color: "var(--text)" },
  { tag: cm.tags.number, color: "var(--warn)" },
  { tag: cm.tags.comment, color: "var(--muted)", fontStyle: "italic" },
]);

const theme = cm.EditorView.theme({
  "&": { maxHeight: "45vh", borderRadius: "10px 10px 0 0" },
  "&.cm-focused": { outline: "1.5px solid var(--accent)" },
  ".cm-scroller": { font: "13px/1.65 var(--mono)", borderRadius: "inherit" },
  ".cm-content, .cm-gutter": { minHeight: "150px" },
  ".cm-content": { padding: "10px 6px", caretColor: "var(--text)" },
  ".cm-gutters": { background: "var(--background)", color: "var(--muted)", borderColor: "var(--border)" },
  ".cm-lineNumbers .cm-gutterElement": { minWidth: "36px", padding: "0 10px" },
  ".cm-placeholder": { color: "var(--muted)" },
  ".cm-error": { background: "var(--bad-tint)", textDecoration: "underline wavy var(--bad)", textUnderlineOffset: "3px" },
  "&.cm-focused .cm-matchingBracket": { background: "var(--tint)" },
  ".cm-tooltip": { background: "var(--surface)", border: "1px solid var(--border-strong)", borderRadius: "7px", boxShadow: "var(--shadow)" },
  ".cm-tooltip.cm-tooltip-autocomplete > ul": { font: "12.5px var(--mono)", maxHeight: "16em", borderRadius: "inherit" },
  ".cm-tooltip.cm-tooltip-autocomplete > ul > li": { display: "flex", padding: "4px 10px" },
  ".cm-tooltip-autocomplete ul li[aria-selected]": { background: "var(--tint)", color: "var(--text)" },
  ".cm-completionDetail": { marginLeft: "auto", paddingLeft: "24px", color: "var(--muted)", fontStyle: "normal" },
  ".cm-completionMatchedText": { color: "var(--accent)", fontWeight: "600", textDecoration: "none" },
});

const setErrorRange = cm.StateEffect.define();

/** The mark on the text that an error refers to. An edit removes it. */
const errorMark = cm.StateField.define({
  create: () => cm.Decoration.none,
  update(marks, transaction) {
    const effect = transaction.effects.find((candidate) => candidate.is(setErrorRange));
    if (effect?.value) return cm.Decoration.set(cm.Decoration.mark({ class: "cm-error" }).range(...effect.value));
    return effect || transaction.docChanged ? cm.Decoration.none : marks;
  },
  provide: (field) => cm.EditorView.decorations.from(field),
});

function statementAt(text, position) {
  const statements = splitStatements(text);
  return statements.findLast(({ from }) => from <= position) ?? statements[0];
}

const WORD_OPTIONS = [
  ...[...KEYWORDS, "EMIT CHANGES", "GROUP BY", "ORDER BY", "MATERIALIZED VIEW"].map((label) => ({ label, detail: "keyword" })),
  ...TYPES.map((label) => ({ label, detail: "type", boost: -2 })),
  ...BUILT_INS.map((label) => ({ label, boost: -1 })),
];

/** Returns the columns of the sources that a statement names. */
async function columnOptions(catalog, statement) {
  const names = new Set(statement.toLowerCase().match(/[\w.-]+/g));
  const sources = catalog.sources().filter(({ name }) => names.has(name.toLowerCase())).slice(0, COMPLETED_SOURCES_MAX);
  const described = await Promise.all(sources.map(catalog.describe));
  const option = ({ name, type }) => ({ label: name, apply: quoteName(name), detail: type, boost: 2 });
  return described.flatMap(({ columns }) => columns.map(option));
}

async function complete(catalog, context) {
  const word = context.matchBefore(/\w*/);
  const node = dialect.language.parser.parse(context.state.doc.toString()).resolveInner(context.pos, -1);
  const before = context.state.sliceDoc(Math.max(0, word.from - 200), word.from);
  const isQualified = /[a-z_"`]\w*\.$/i.test(before);
  if (/String|Comment|Number|Quoted/.test(node.name) || !(word.text || isQualified || context.explicit)) return null;
  const result = (options) => ({ from: word.from, options, validFor: /^\w*$/ });
  const sources = catalog.sources().map((source) => ({ label: source.name, apply: sourceName(source), detail: source.kind, boost: 1 }));
  if (/\b(FROM|JOIN|INTO|DESCRIBE|PRINT)\s+$/i.test(before)) return result(sources);
  const columns = await columnOptions(catalog, statementAt(context.state.doc.toString(), context.pos)?.text ?? "");
  if (isQualified) return result(columns);
  const functions = (await catalog.functions()).map(([label, info]) => ({ label, info, detail: "function", boost: -1 }));
  return result([...columns, ...sources, ...functions, ...WORD_OPTIONS]);
}

/** Replaces a selection with typed text. Chromium would copy its highlighting to an inline style, which the page forbids. */
function replaceSelection(event, view) {
  if (event.inputType !== "insertText" || !event.data || view.state.selection.main.empty) return false;
  view.dispatch(view.state.replaceSelection(event.data), { userEvent: "input.type", scrollIntoView: true });
  return true;
}

function extensions({ catalog, onRun, onChange }) {
  const run = (view) => {
    cm.closeCompletion(view);
    onRun();
    return true;
  };
  // Tab moves the focus as usual, unless the list of completions is open.
  const keys = [{ key: "Mod-Enter", run }, { key: "Ctrl-Enter", run }, { key: "Tab", run: cm.acceptCompletion }];
  return [
    cm.keymap.of([...keys, ...cm.closeBracketsKeymap, ...cm.defaultKeymap, ...cm.historyKeymap]),
    dialect.extension,
    cm.syntaxHighlighting(highlighting),
    cm.autocompletion({ override: [(context) => complete(catalog, context)], icons: false }),
    cm.history(),
    cm.lineNumbers(),
    cm.bracketMatching(),
    cm.closeBrackets(),
    cm.placeholder("Write a statement, or choose an example below"),
    cm.EditorView.lineWrapping,
    cm.EditorView.contentAttributes.of({ "aria-label": "Statement", tabindex: "0" }),
    cm.EditorView.updateListener.of((update) => update.docChanged && onChange(update.state.doc.toString())),
    cm.EditorView.domEventHandlers({ beforeinput: replaceSelection }),
    errorMark,
    theme,
  ];
}

let editorCount = 0;

/** Creates an editor with the initial `text`. `onChange` gets the text after each edit. */
export function createEditor({ text, catalog, onRun, onChange }) {
  const state = cm.EditorState.create({ doc: text, extensions: extensions({ catalog, onRun, onChange }) });
  const key = `editor ${++editorCount}`;
  let view = null;
  const current = () => view?.state ?? state;
  const mount = (root) => (view = new cm.EditorView({ state: current(), root, parent: root }));
  const edit = (change) => {
    view.dispatch(change, { scrollIntoView: true });
    view.focus();
  };
  return {
    view: () => h("sql-editor", { "data-key": key, props: { mount } }),
    allStatements: () => splitStatements(current().doc.toString()),
    /** Returns the selected statements, or else the statement at the cursor. */
    selectedStatements() {
      const { from, to } = current().selection.main;
      if (from < to) return splitStatements(current().sliceDoc(from, to), from);
      return [statementAt(current().doc.toString(), from)].filter(Boolean);
    },
    insert: (inserted) => edit(current().replaceSelection(inserted)),
    /** Adds a statement after the existing text, unless that text already ends with it, and moves the cursor there. */
    append(statement) {
      const existing = current().doc.toString().trimEnd();
      const insert = withStatement(existing, statement).slice(existing.length);
      edit({ changes: { from: existing.length, to: current().doc.length, insert }, selection: { anchor: existing.length + insert.length } });
    },
    /** Marks the word at `offset` in a statement, unless the statement has been edited since it ran. */
    markError({ text: statement, from }, offset) {
      if (current().sliceDoc(from, from + statement.length) !== statement) return;
      const start = Math.min(offset, statement.length - 1);
      const length = statement.slice(start).match(/^\w+/)?.[0].length ?? 1;
      view?.dispatch({ effects: [setErrorRange.of([from + start, from + start + length]), cm.EditorView.scrollIntoView(from + start)] });
    },
    clearError: () => view?.dispatch({ effects: setErrorRange.of(null) }),
  };
}

/** Hosts CodeMirror in a shadow root. There it uses constructable style sheets, which the content security policy allows. */
class SqlEditor extends HTMLElement {
  #view = null;

  connectedCallback() {
    this.#view = this.props.mount(this.shadowRoot ?? this.attachShadow({ mode: "open" }));
  }

  disconnectedCallback() {
    this.#view.destroy();
  }
}

customElements.define("sql-editor", SqlEditor);
