// Lines over time. A gap in the line is a time at which nothing was counted.

import { h, svg } from "./dom.js";
import { duration, time } from "./words.js";

/** The path of values from 0 to `most` in a box. */
function line(values, most, width, height) {
  const step = width / Math.max(1, values.length - 1);
  let path = "";
  let isOpen = false;
  values.forEach((value, at) => {
    if (value === null || value === undefined) {
      isOpen = false;
      return;
    }
    const y = height - (most ? (value / most) * height : 0);
    path += `${isOpen ? "L" : "M"}${(at * step).toFixed(1)} ${y.toFixed(1)}`;
    // One value between two gaps is a point.
    if (!isOpen && (values[at + 1] ?? null) === null) path += "h.1";
    isOpen = true;
  });
  return path;
}

/** A line without words, for a row of a table. */
export function spark(values, label) {
  const known = (values ?? []).filter((value) => value !== null);
  if (known.length < 2) return null;
  const path = line(values, Math.max(...known), 96, 18);
  return svg("svg", { class: "spark", viewBox: "-1 -2 98 22", role: "img", "aria-label": label }, svg("path", { d: path }));
}

/** A line with its times and its largest value. `series` is `{from_ms, step_ms, values}`. */
export function chart({ from_ms: from, step_ms: step, values }, { label, show }) {
  const known = values.filter((value) => value !== null);
  if (known.length < 2) return h("p.quiet", null, "The history begins now: a line needs two counts, a minute apart.");
  const most = Math.max(...known);
  const to = from + step * (values.length - 1);
  const path = line(values, most, 800, 120);
  const words = `${label}: ${show(known.at(-1))} now, ${show(most)} at most in ${duration((to - from) / 1000)}`;
  return h("figure.chart", null,
    h("figcaption", null, label, h("span.quiet", null, ` · at most ${show(most)}`)),
    svg("svg", { viewBox: "0 -4 800 128", preserveAspectRatio: "none", role: "img", "aria-label": words },
      svg("path", { class: "ground", d: "M0 120H800M0 60H800M0 0H800" }), svg("path", { class: "line", d: path })),
    h("div.axis", { "aria-hidden": "true" }, h("span", null, time(from, false)), h("span", null, time((from + to) / 2, false)), h("span", null, time(to, false))));
}

/** How much of something is used. */
export function bar(part, whole, label) {
  const share = whole ? Math.min(1, part / whole) : 0;
  const percent = Math.round(share * 100);
  return h("span.bar", { role: "img", "aria-label": `${label}: ${percent}%`, class: share > 0.9 ? "bar full" : "bar" }, h("span", { style: { width: `${percent}%` } }));
}
