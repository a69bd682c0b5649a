// The history of SQL statements, which the browser stores for each cluster and user.

import { h } from "../lib/dom.js";
import { time } from "../lib/format.js";
import { button, emptyState } from "../lib/ui.js";
import { openDialog } from "../lib/dialog.js";
import { mayContainSecret } from "./sql-language.js";

const ENTRIES_MAX = 50;
const STATEMENT_LENGTH_MAX = 10_000;

const storageKey = ({ session }) => `sql-history ${session.cluster} ${session.user}`;

/** Returns the `{text, at}` of each statement, newest first. */
function read(page) {
  try {
    return JSON.parse(localStorage.getItem(storageKey(page))).filter((entry) => typeof entry.text === "string");
  } catch {
    // There is no history yet, or the browser has no local storage.
    return [];
  }
}

export function addToHistory(page, text) {
  if (!page.session.user || text.length > STATEMENT_LENGTH_MAX || mayContainSecret(text)) return;
  const entries = [{ text, at: Date.now() }, ...read(page).filter((entry) => entry.text !== text)];
  try {
    localStorage.setItem(storageKey(page), JSON.stringify(entries.slice(0, ENTRIES_MAX)));
  } catch {
    // The statement must still run if local storage is full or disabled.
  }
}

/** Renders the history. `onAppend` gets the statement that was clicked. */
export function historyList(page, onAppend) {
  const entries = read(page);
  if (!entries.length) return emptyState({ icon: "History", title: "No history", text: "This browser saves the statements that you run." });
  const clear = () => openDialog(page, {
    title: "Clear the history",
    action: "Clear",
    danger: true,
    review: () => "Your saved statements for this cluster will be deleted from this browser.",
    submit: () => localStorage.removeItem(storageKey(page)),
  });
  const item = ({ text, at }) => h("li", null,
    h("button.statement", { type: "button", title: "Add to the editor", onclick: () => onAppend(text) },
      h("code", null, text), " ", h("time.muted", null, time(at, false))));
  return [h("ul.entries", { "aria-label": "History" }, entries.map(item)), button("Clear history", { icon: "Trash2", small: true, onclick: clear })];
}
