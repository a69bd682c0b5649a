// Shows what a DROP statement would delete. The SQL server works that out, with EXPLAIN DROP.

import { lines } from "../lib/api.js";
import { h } from "../lib/dom.js";
import { callout, simpleTable } from "../lib/ui.js";
import { withoutComments } from "./sql-language.js";

/** @typedef {{name: string, kind: string, topic: string | null, lostHistory: string | null}} Dropped */

/** @type {{name: string, render: (dropped: Dropped) => unknown}[]} */
const COLUMNS = [
  { name: "Dropped", render: ({ name, kind }) => [name, h("div.muted", null, kind.toLowerCase())] },
  {
    name: "Topic deleted with all its records",
    render: ({ topic, lostHistory }) => [
      topic ? h("strong.bad", null, topic) : h("span.muted", null, "None"),
      lostHistory && h("div.muted", null, `Cannot be computed again: ${lostHistory}`),
    ],
  },
];

/**
 * Resolves to what a DROP statement would drop, starting with what it names, and to the content of its confirmation.
 * @param {string} statement
 * @param {object} [settings] The properties and variables with which the statement will run.
 */
export async function previewDrop(statement, settings) {
  let dropped;
  try {
    dropped = await explainDrop(statement, settings);
  } catch (error) {
    const reason = error instanceof Error ? error.message : String(error);
    const effect = callout("warn", h("p", null, `Cannot list what this drops: ${reason}`),
      h("p", null, "If the statement succeeds, it can delete topics with all their records."));
    return { dropped: [], effect };
  }

  if (!dropped.length) return { dropped, effect: "No stream, table, view or topic is deleted." };

  const label = `Effect of ${statement}`;
  const table = simpleTable({ label, columns: COLUMNS, rows: dropped, id: undefined, empty: null });
  return { dropped, effect: [table, "Any query that created one of these is terminated."] };
}

/**
 * @param {string} statement
 * @param {object} [settings]
 * @returns {Promise<Dropped[]>}
 */
async function explainDrop(statement, settings) {
  /** @type {{row?: [string, string, string | null, string | null], end?: object, error_message?: string}[]} */
  const response = [];
  const body = { statement: `EXPLAIN ${withoutComments(statement)}`, settings };
  await lines("/api/sql", {}, (/** @type {object} */ line) => response.push(line), undefined, body);

  const last = response.at(-1);
  if (!last?.end) throw new Error(last?.error_message ?? "the connection was lost");

  const rows = response.flatMap(({ row }) => (row ? [row] : []));
  return rows.map(([name, kind, topic, lostHistory]) => ({ name, kind, topic, lostHistory }));
}
