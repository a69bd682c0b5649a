// The words of Thalweg's SQL dialect, and helpers that work on SQL text.

const words = (text) => text.trim().split(/\s+/);

export const KEYWORDS = words(`
  ADVANCE ALL ANALYZE AND AS ASC ASSERT BEGINNING BETWEEN BY CASE CAST CHANGES COPY CREATE CROSS CURRENT DEFINE DELETE DESC DESCRIBE
  DISTINCT DROP ELSE EMIT END EXCEPT EXISTS EXPLAIN FALSE FILTER FINAL FOR FROM FULL FUNCTIONS GRACE GROUP HAVING HOPPING IF ILIKE IN INNER
  INSERT INTERSECT INTERVAL INTO IS JOIN KEY LATEST LEFT LIKE LIMIT MATERIALIZED NOT NULL NULLS OF OFFSET ON OR ORDER OUTER OVER PARTITION
  PAUSE PERIOD PRECEDING PRIMARY PRINT PROPERTIES QUERIES RECURSIVE REPLACE RESET RESUME RETENTION RIGHT ROW ROWS SELECT SESSION SET SHOW
  SIZE STREAM STREAMS SYSTEM_TIME TABLE TABLES TERMINATE THEN TOPIC TOPICS TRUE TUMBLING UNDEFINE UNION UNSET USING VALUES VIEW WHEN WHERE
  WINDOW WITH WITHIN MILLISECONDS SECOND SECONDS MINUTE MINUTES HOUR HOURS DAY DAYS`);

export const TYPES = words("ARRAY BIGINT BOOLEAN BYTES DATE DECIMAL DOUBLE INT INTEGER MAP STRING STRUCT TEXT TIME TIMESTAMP VARCHAR");

/** Pseudocolumns, and the options of `WITH (..)`. */
export const BUILT_INS = words(`
  ROWTIME ROWPARTITION ROWOFFSET WINDOWSTART WINDOWEND KAFKA_TOPIC FORMAT KEY_FORMAT VALUE_FORMAT PARTITIONS REPLICAS RETENTION_MS`);

const RESERVED = new Set([...KEYWORDS, ...TYPES, "USER"]);

/** Matches a comment, a string, a quoted name or a semicolon. An unclosed one extends to the end of the text. */
const TOKEN = /--.*|\/\*[^]*?(?:\*\/|$)|'[^']*'?|"[^"]*"?|`[^`]*`?|;/g;

export const withoutComments = (text) => text.replace(TOKEN, (token) => (/^[-/]/.test(token) ? " " : token)).trim();

/** Splits text into statements. Each is `{text, from}`, where `from` is its position plus `offset`. */
export function splitStatements(text, offset = 0) {
  const ends = [...text.matchAll(TOKEN)].filter(([token]) => token === ";").map(({ index }) => index + 1);
  return [...ends, text.length]
    .map((end, index) => {
      const part = text.slice(ends[index - 1] ?? 0, end).trimStart();
      return { text: part.trimEnd(), from: offset + end - part.length };
    })
    .filter((statement) => !["", ";"].includes(withoutComments(statement.text)));
}

/** Quotes the name of a column, stream, table or view if needed. Unquoted names are stored in uppercase. */
export const quoteName = (name) => (/^[A-Z][A-Z0-9_]*$/.test(name) && !RESERVED.has(name) ? name : `"${name.replaceAll('"', '""')}"`);

/** Returns the name by which a statement refers to an entry of the catalog. */
export function sourceName({ name, kind }) {
  const isPlainTopic = kind === "topic" && /^[a-z][a-z0-9_]*$/.test(name) && !RESERVED.has(name.toUpperCase());
  return isPlainTopic ? name : quoteName(name);
}

export const isNumericType = (type) => /^(SMALLINT|INT|INTEGER|BIGINT|REAL|DOUBLE|DECIMAL|NUMERIC)\b/.test(type ?? "");

/** Returns whether a statement looks as if it has a credential, so that it must not be stored in the history or in a URL. */
export function mayContainSecret(text) {
  return /['"]/.test(text) && /passw|pwd|secret|token|credential|jaas|user.info|(api|access|private).?key|:\/\/[^\s/]*@/i.test(text);
}

/** Returns the position in a statement that an error message refers to, or null if the message gives none. */
export function errorOffset(statement, message) {
  const position = message.match(/^line (\d+):(\d+): /) ?? message.match(/^syntax error at line (\d+), column (\d+): /);
  if (position) {
    const lines = statement.split("\n");
    const start = lines.slice(0, position[1] - 1).reduce((sum, line) => sum + line.length + 1, 0);
    return start + [...(lines[position[1] - 1] ?? "")].slice(0, position[2] - 1).join("").length;
  }
  // A bounded query reports an unknown name without its position.
  const name = message.match(/^(?:No field named|Invalid function|unknown stream or table) ['"]?(\w+(?:[.-]\w+)*)/)?.[1];
  const code = statement.replace(TOKEN, (token) => (/^[-/']/.test(token) ? " ".repeat(token.length) : token));
  const offset = name ? code.search(new RegExp(`\\b${name.replaceAll(".", "\\.")}\\b`, "i")) : -1;
  return offset < 0 ? null : offset;
}
