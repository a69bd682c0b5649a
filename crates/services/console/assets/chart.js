// Time series charts. A gap in a line means that no sample was recorded.

import { h, svg } from "./dom.js";
import { duration, time } from "./words.js";

/** Returns the SVG path for `values`, scaled from 0 to `max` within the given size. */
function line(values, max, width, height) {
  const step = width / Math.max(1, values.length - 1);
  let path = "";
  let isOpen = false;
  values.forEach((value, index) => {
    if (value === null || value === undefined) {
      isOpen = false;
      return;
    }
    const y = height - (max ? (value / max) * height : 0);
    path += `${isOpen ? "L" : "M"}${(index * step).toFixed(1)} ${y.toFixed(1)}`;
    // Draw a value between two gaps as a dot.
    if (!isOpen && (values[index + 1] ?? null) === null) path += "h.1";
    isOpen = true;
  });
  return path;
}

/** Renders a sparkline for a table row. */
export function spark(values, label) {
  const known = (values ?? []).filter((value) => value !== null);
  if (known.length < 2) return null;
  const path = line(values, Math.max(...known), 96, 18);
  return svg("svg", { class: "spark", viewBox: "-1 -2 98 22", role: "img", "aria-label": label }, svg("path", { d: path }));
}

/** Renders a line chart of a series `{from_ms, step_ms, values}`, with a time axis and the maximum value. */
export function chart({ from_ms: from, step_ms: step, values }, { label, format }) {
  const known = values.filter((value) => value !== null);
  if (known.length < 2) return h("p.muted", null, "Not enough history yet. The chart needs two samples, one minute apart.");
  const max = Math.max(...known);
  const to = from + step * (values.length - 1);
  const path = line(values, max, 800, 120);
  const description = `${label}: ${format(known.at(-1))} now, maximum ${format(max)} in the last ${duration((to - from) / 1000)}`;
  return h("figure.chart", null,
    h("figcaption", null, label, h("span.muted", null, ` · max ${format(max)}`)),
    svg("svg", { viewBox: "0 -4 800 128", preserveAspectRatio: "none", role: "img", "aria-label": description },
      svg("path", { class: "grid", d: "M0 120H800M0 60H800M0 0H800" }), svg("path", { class: "line", d: path })),
    h("div.axis", { "aria-hidden": "true" }, h("span", null, time(from, false)), h("span", null, time((from + to) / 2, false)), h("span", null, time(to, false))));
}

/** Renders a usage bar. */
export function bar(used, total, label) {
  const fraction = total ? Math.min(1, used / total) : 0;
  const percent = Math.round(fraction * 100);
  return h("span.bar", { role: "img", "aria-label": `${label}: ${percent}%`, class: fraction > 0.9 ? "bar full" : "bar" }, h("span", { style: { width: `${percent}%` } }));
}
