// Fields of a record's key or value as columns of the record list. The URL holds their names, which are written as in
// a filter expression: `value.after.city`.

import { get, path } from "../lib/api.js";
import { openDialog } from "../lib/dialog.js";
import { h } from "../lib/dom.js";
import { checkbox, field } from "../lib/ui.js";

/** The server's limit. */
const COLUMNS_MAX = 12;
/** Records of one topic differ: a Debezium event has `before` only if it is an update or a deletion. */
const SAMPLED_RECORDS = 10;
const SUGGESTIONS_MAX = 200;
const DEPTH_MAX = 6;
const OTHER_FIELD = "other";

/** Returns the names of the columns in the page's URL. */
export const chosenColumns = (page) => (page.query.get("columns") ?? "").split("\n").filter(Boolean);

/** Returns the heading for a column. Most columns belong to the value, so only the key's say where they are. */
export const columnHeading = (name) => name.replace(/^value\./, "");

function pathStep(name) {
  const isWord = /^[A-Za-z_]\w*$/.test(name);
  return isWord ? `.${name}` : `['${name.replaceAll("'", "''")}']`;
}

/** Returns the names of the fields in `data`, each starting with `prefix`. An array counts as one field. */
function fieldNames(prefix, data, depth) {
  const isObject = typeof data === "object" && data !== null && !Array.isArray(data);
  if (!isObject || depth === DEPTH_MAX) return depth > 0 ? [prefix] : [];

  return Object.entries(data).flatMap(([name, value]) => fieldNames(prefix + pathStep(name), value, depth + 1));
}

/** Returns the names of the fields of a record's key or value. `part` is "key" or "value". */
function fieldsOf(record, part) {
  const text = (record[part]?.payload ?? record[part])?.text;
  try {
    return fieldNames(part, JSON.parse(text), 0);
  } catch {
    // Only JSON has fields.
    return [];
  }
}

/** Returns the names of the fields in the first of `rows`, which are loaded in full because previews are truncated. */
async function suggestFields(page, topic, rows) {
  const load = (row) => get(path("api", "topics", topic, "records", row.partition, row.offset), {}, page.signal);
  // A record may have been deleted since the search.
  const outcomes = await Promise.allSettled(rows.slice(0, SAMPLED_RECORDS).map(load));
  const records = outcomes.filter(({ status }) => status === "fulfilled").map(({ value }) => value);

  const names = ["key", "value"].flatMap((part) => records.flatMap((record) => fieldsOf(record, part)));
  const distinct = [...new Set(names)].slice(0, SUGGESTIONS_MAX);

  // An object that is null in some records would otherwise be listed next to its own fields.
  const isParent = (name) => distinct.some((other) => other.startsWith(`${name}.`) || other.startsWith(`${name}[`));
  return distinct.filter((name) => !isParent(name));
}

/** Opens the dialog that chooses the columns. `rows` are the listed records, and `onChosen` gets the URL parameter. */
export async function openColumnsDialog(page, topic, rows, onChosen) {
  const current = chosenColumns(page);
  const names = [...new Set([...current, ...await suggestFields(page, topic, rows)])];
  const choice = (name) => checkbox(h("code", null, name), { name, checked: current.includes(name) });

  openDialog(page, {
    title: "Choose columns",
    action: "Show columns",
    fields: () => [
      names.length > 0
        ? h("fieldset.column-choices", null, h("legend", null, "Fields of the newest records"), names.map(choice))
        : h("p.muted", null, "The newest records have no JSON, Avro or Protobuf fields."),
      field("Another field", h("input", { name: OTHER_FIELD, autocomplete: "off", spellcheck: "false" }),
        "Written as in an expression, such as value.items[0].price."),
    ],
    submit: async (values) => {
      const chosen = new Set(names.filter((name) => values[name]));
      const other = values[OTHER_FIELD].trim();
      if (other) chosen.add(other);

      if (chosen.size > COLUMNS_MAX) throw new Error(`You can choose at most ${COLUMNS_MAX} columns.`);
      onChosen([...chosen].join("\n"));
    },
  });
}
