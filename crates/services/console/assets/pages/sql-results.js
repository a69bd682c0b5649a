// The result of one SQL statement, which grows while the statement runs.

import { h, table } from "../lib/dom.js";
import { count, duration, plural } from "../lib/format.js";
import { badge, button, callout, card, emptyState, loading } from "../lib/ui.js";
import { isNumericType, withoutComments } from "./sql-language.js";

/** The number of rows that are kept of a push query. The server limits the rows of other statements. */
const LIVE_ROWS_MAX = 1000;
/** The maximum total length of the rows that are kept, each of which has its values as cells and as JSON. */
const CHARACTERS_MAX = 64_000_000;
const COLUMN_CHARACTERS_MAX = 60;
/** The width of a character and the padding of a cell in pixels, as in console.css. */
const CHARACTER_WIDTH = 8;
const CELL_PADDING = 46;

const NUMBER = /^[+-]?\d+(\.\d+)?(e[+-]?\d+)?$/i;
/** The start of text that a spreadsheet can run as a formula, unless the whole text is a number. */
const FORMULA_START = /^(\s*[=+\-@]|[\t\r])/;
const CSV_HINT = "Text that a spreadsheet could run as a formula gets a leading apostrophe. JSON and COPY are exact.";

export class Result {
  columns = null;
  /** The rows that are kept, each as `{number, cells, json, length}`. */
  rows = [];
  rowCount = 0;
  warnings = [];
  message = null;
  errorMessage = null;
  isContinuous = false;
  /** Whether the server has left out rows. */
  #isIncomplete = false;
  /** "running", "done" or "stopped". */
  status = "running";
  #characters = 0;
  #startedAt = performance.now();
  #endedAt = null;
  #table = null;
  /** A copy of `rows` for the table, which sorts again only when it gets another array. */
  #snapshot = null;

  constructor(page, statement) {
    this.page = page;
    this.statement = statement;
  }

  /** Applies a line of the response. Returns false if the result is too large to continue. */
  addLine(line) {
    if (line.columns?.length) this.#setColumns(line);
    if (line.warning) this.warnings.push(line.warning);
    if (line.is_incomplete) this.#isIncomplete = true;
    if ("message" in line) this.message = line.message || "The statement has completed.";
    this.errorMessage ??= line.error_message;
    if (line.end || line.error_message) this.finish("done");
    return !line.row || this.#addRow(line);
  }

  finish(status) {
    if (this.status !== "running") return;
    this.status = status;
    this.#endedAt = performance.now();
  }

  #setColumns({ columns, types, is_continuous: isContinuous }) {
    this.isContinuous = Boolean(isContinuous);
    this.columns = columns.map((name, index) => {
      const isNumeric = isNumericType(types?.[index]);
      const value = ({ cells }) => cells[index];
      const sortBy = (row) => (isNumeric && value(row) !== null ? Number(value(row)) : value(row));
      return { name, kind: isNumeric ? "number" : null, render: (row) => cell(value(row)), sortBy: name ? sortBy : null, length: name.length };
    });
    const position = { name: "#", kind: "number", width: "5.5rem", sortBy: (row) => row.number, render: (row) => h("span.muted", null, row.number) };
    this.#table = table(this.page, {
      label: "Result rows",
      columns: [position, ...this.columns],
      id: (row) => row.number,
      descending: this.isContinuous,
      empty: () => emptyState({ icon: "Table2", title: this.status === "running" ? "Waiting for rows" : "No rows" }),
    });
  }

  #addRow({ row: cells, json }) {
    const length = cells.reduce((sum, text) => sum + (text?.length ?? 0), json.length);
    this.rows.push({ number: ++this.rowCount, cells, json, length });
    this.#characters += length;
    this.#snapshot = null;
    this.columns.forEach((column, index) => (column.length = Math.max(column.length, cells[index]?.length ?? 4)));
    while (this.isContinuous && (this.rows.length > LIVE_ROWS_MAX || this.#characters > CHARACTERS_MAX)) {
      this.#characters -= this.rows.shift().length;
    }
    if (this.#characters <= CHARACTERS_MAX) return true;
    this.warnings.push("the query was stopped because its result is too large for the browser; use `thalweg sql`");
    return false;
  }

  #summary() {
    const seconds = ((this.#endedAt ?? performance.now()) - this.#startedAt) / 1000;
    const elapsed = seconds < 60 ? `${seconds.toFixed(this.#endedAt ? 2 : 0)} s` : duration(seconds);
    const shown = this.rows.length < this.rowCount && `showing the newest ${count(this.rows.length)}`;
    return [this.columns && plural(this.rowCount, "row"), shown, elapsed].filter(Boolean).join(" · ");
  }

  #badge() {
    if (this.errorMessage) return badge("Failed", "bad");
    if (this.status === "running") return badge(this.isContinuous ? "Live" : "Running", "info");
    if (this.#isIncomplete) return badge("Incomplete", "warn");
    return this.status === "done" ? badge("Completed", "good") : badge("Stopped");
  }

  #rowsView() {
    if (/^EXPLAIN\b/i.test(withoutComments(this.statement))) {
      return h("div.padded", null, h("pre", { tabindex: 0 }, this.rows.map(({ cells }) => cells.join("\n")).join("\n")));
    }
    for (const column of this.columns) column.width = `${Math.min(column.length, COLUMN_CHARACTERS_MAX) * CHARACTER_WIDTH + CELL_PADDING}px`;
    return this.#table.view((this.#snapshot ??= [...this.rows]));
  }

  view() {
    const download = (label, extension, format, title) => button(label, {
      icon: "Download", small: true, title, "aria-label": `Download ${label}`,
      onclick: () => save(`result.${extension}`, format(this.#table.sort([...this.rows]), this.columns)),
    });
    const notices = [
      this.errorMessage && callout("bad", this.errorMessage.endsWith("^") ? h("pre", { tabindex: 0 }, this.errorMessage) : this.errorMessage),
      this.message && callout("good", this.message),
      ...this.warnings.map((warning) => callout("warn", warning)),
    ].filter(Boolean);
    const actions = [
      h("span", { role: "status" }, this.#badge()),
      h("span.muted", null, this.#summary()),
      this.rows.length > 0 && [download("CSV", "csv", toCsv, CSV_HINT), download("JSON", "jsonl", toJsonLines)],
    ];
    return h("div.results", null, card({ title: "Result", actions, flush: true },
      notices.length > 0 && h("div.padded.stack", null, notices),
      this.columns ? this.#rowsView() : this.status === "running" && loading(this.page)));
  }
}

const cell = (text) => (text === null ? h("em", null, "NULL") : h("span", { title: text.length > COLUMN_CHARACTERS_MAX ? text : null }, text));

/** Formats rows as CSV for a spreadsheet. NULL is an empty field, and all text is quoted, even if it is digits. */
function toCsv(rows, columns) {
  const quoted = (text) => {
    const guard = FORMULA_START.test(text) && !NUMBER.test(text) ? "'" : "";
    return `"${guard}${text.replaceAll('"', '""')}"`;
  };
  const field = (text, index) => {
    if (text === null) return "";
    return columns[index].kind === "number" && NUMBER.test(text) ? text : quoted(text);
  };
  const lines = [columns.map(({ name }) => quoted(name)), ...rows.map(({ cells }) => cells.map(field))];
  return lines.map((fields) => `${fields.join(",")}\r\n`);
}

const toJsonLines = (rows) => rows.map(({ json }) => `${json}\n`);

function save(fileName, parts) {
  const url = URL.createObjectURL(new Blob(parts));
  h("a", { href: url, download: fileName }).click();
  URL.revokeObjectURL(url);
}
