// Syntax highlighting for JSON and Protobuf text, and views of source lines and diffs.

import { h } from "./dom.js";

/** Longer text is not highlighted, because it would take too many elements. */
const HIGHLIGHT_MAX = 100_000;
const KEYWORDS = "syntax|edition|package|import|option|message|enum|oneof|repeated|optional|required|reserved|map|service|rpc|returns|extend";
const TOKEN = new RegExp(String.raw`(\/\/.*)|("(?:[^"\\]|\\.)*")(\s*:)?|\b(${KEYWORDS})\b|(-?\b\d[\d.eE+-]*|\b(?:true|false|null)\b)`, "g");

/** Indents JSON without parsing it, so that numbers keep their full precision. */
export function indentJson(text) {
  const tokens = text.match(/"(?:[^"\\]|\\.)*"|[{}[\],:]|[^\s{}[\],:"]+/gs) ?? [];
  let depth = 0;
  const newline = () => `\n${"  ".repeat(Math.max(0, Math.min(depth, 100)))}`;
  return tokens.map((token, index) => {
    if (token === "}" || token === "]") {
      depth -= 1;
      return "{[".includes(tokens[index - 1]) ? token : newline() + token;
    }
    if (token === "{" || token === "[") {
      depth += 1;
      return "}]".includes(tokens[index + 1]) ? token : token + newline();
    }
    if (token === ",") return token + newline();
    return token === ":" ? ": " : token;
  }).join("");
}

/** Shows the `\uXXXX` escapes of JSON text as characters, unless these are ASCII or would be invisible. */
export function unescapeJson(text) {
  return text.replace(/((?:\\u[\da-fA-F]{4})+)|\\./g, (escape, units) => {
    const characters = units && JSON.parse(`"${units}"`);
    return characters && !/[\p{ASCII}\p{C}\p{Z}]/u.test(characters) ? characters : escape;
  });
}

/** Returns the text as strings and highlighted elements. */
export function highlight(text) {
  if (text.length > HIGHLIGHT_MAX) return text;
  const parts = [];
  let end = 0;
  for (const match of text.matchAll(TOKEN)) {
    const [all, comment, string, colon, keyword] = match;
    const kind = (comment && "muted") || ((colon || keyword) && "name") || (string && "text") || "literal";
    const token = string ?? all;
    parts.push(text.slice(end, match.index), h("span", { class: kind }, token));
    end = match.index + token.length;
  }
  return [...parts, text.slice(end)];
}

const CHANGES = { "+": ["added", "ins"], "-": ["removed", "del"], " ": ["", "span"] };
const frame = (label, kind, rows) => h("div", { class: `code ${kind}`, tabindex: 0, role: "region", "aria-label": label }, rows);
const lineNumber = (number, mark = " ") => h("span", { class: `line-number ${CHANGES[mark][0]}`, "aria-hidden": "true" }, number ?? "");
const lineText = (text, mark = " ") => h(CHANGES[mark][1], { class: `line ${CHANGES[mark][0]}` }, highlight(text));

/** Renders source text with line numbers. */
export function codeView(label, text) {
  if (text.length > HIGHLIGHT_MAX) return h("pre", { tabindex: 0 }, text);
  return frame(label, "", text.split("\n").map((line, index) => [lineNumber(index + 1), lineText(line)]));
}

/** Renders `[mark, text]` lines, where a mark is "+", "-" or a space. `layout` is "split" or "unified". */
export function diffView(label, lines, layout) {
  let [before, after] = [0, 0];
  const numbered = lines.map(([mark, text]) => ({ mark, text, before: mark === "+" ? null : ++before, after: mark === "-" ? null : ++after }));
  if (layout === "unified") {
    const row = (line) => [lineNumber(line.before, line.mark), lineNumber(line.after, line.mark), lineText(line.text, line.mark)];
    return frame(label, "unified", numbered.map(row));
  }
  const side = (line, number) => (line ? [lineNumber(line[number], line.mark), lineText(line.text, line.mark)] : [lineNumber(), h("span.line.absent")]);
  return frame(label, "side-by-side", pairLines(numbered).map(([left, right]) => [side(left, "before"), side(right, "after")]));
}

/** Places each run of added lines next to the removed lines that precede it. */
function pairLines(lines) {
  const rows = [];
  let unpaired = 0;
  for (const line of lines) {
    if (line.mark === "-") rows.push([line, null]);
    else if (line.mark === "+" && unpaired < rows.length) rows[unpaired++][1] = line;
    else unpaired = rows.push([line.mark === " " ? line : null, line]);
  }
  return rows;
}
