// The text of the SQL editor and the results of SET and DEFINE. They survive navigation, until another user logs in.
// The text also survives a reload, in the storage of the browser's tab.

import { mayContainSecret, splitStatements } from "./sql-language.js";

export class Draft {
  /** The properties and variables that are sent with each statement. */
  settings = {};
  #text = "";
  #storageKey;

  /** @param {{cluster: string, user: string}} session */
  constructor({ cluster, user }) {
    this.user = user;
    this.#storageKey = `sql-draft ${cluster} ${user}`;
    try {
      this.#text = sessionStorage.getItem(this.#storageKey) ?? "";
    } catch {
      // The browser has no session storage.
    }
  }

  get text() {
    return this.#text;
  }

  set text(text) {
    this.#text = text;
    try {
      // If the new text does not fit, an older one must not come back.
      sessionStorage.removeItem(this.#storageKey);
      sessionStorage.setItem(this.#storageKey, withoutSecrets(text));
    } catch {
      // The editor must still work if the storage is full or disabled.
    }
  }

  /**
   * Appends a statement unless the text already has it, and returns its position.
   * @param {string} statement
   */
  include(statement) {
    if (!this.#text.includes(statement)) this.text = withStatement(this.#text, statement);
    return this.#text.indexOf(statement);
  }
}

/**
 * Returns `text` with `statement` as its last statement.
 * @param {string} text
 * @param {string} statement
 */
export function withStatement(text, statement) {
  const existing = text.trimEnd();
  if (existing.endsWith(statement)) return existing;

  const separator = `${/--.*$/.test(existing) ? "\n" : ""}${existing.endsWith(";") ? "" : ";"}\n\n`;
  return `${existing}${existing && separator}${statement}`;
}

/** @param {string} text */
function withoutSecrets(text) {
  if (!mayContainSecret(text)) return text;

  const statements = splitStatements(text).map((statement) => statement.text);
  return statements.filter((statement) => !mayContainSecret(statement)).join("\n\n");
}
