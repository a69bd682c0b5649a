// Renders the names of topics, groups and subjects. Real names are long, and often differ only at their end, as in
// Debezium's `server.schema.table`, so the end is never cut off.

import { path } from "./api.js";
import { h } from "./dom.js";
import { UNKNOWN, count } from "./format.js";

/** Renders a name that wraps, preferably after a period. */
export function wrappedName(name) {
  const parts = name.split(/(?<=\.)/);
  return h("span.wrapped-name", null, parts.map((part, index) => [index > 0 && h("wbr"), part]));
}

/** Renders a name on one line. If it does not fit, its start is replaced by an ellipsis. */
export const clippedName = (name, title = name) => h("span.clipped-name", { title }, h("bdi", { dir: "ltr" }, name));

/** Renders a link with a clipped name, followed by `badges`, for a table whose rows have a fixed height. */
export function nameCell(href, name, ...badges) {
  return h("span.name-cell", null, h("a.row", { href }, clippedName(name)), badges);
}

/** Renders the first of `topics` and the number of the others, which links to `detailsHref`. */
export function topicsCell(topics, detailsHref) {
  if (!topics.length) return h("span.muted", null, UNKNOWN);

  const [first, ...others] = topics;
  return h("span.name-cell", null,
    h("a", { href: path("topics", first) }, clippedName(first)),
    others.length > 0 && h("a.tag", { href: detailsHref, title: others.join("\n") }, `+${count(others.length)}`));
}
