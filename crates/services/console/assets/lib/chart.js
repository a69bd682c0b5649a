// Time series charts, drawn with uPlot. A gap in a line means that no sample was recorded.

import uPlot from "../vendor/uplot.js";
import { h, svg } from "./dom.js";
import { time } from "./format.js";

const HEIGHT = 170;
const SERIES_COLORS = 6;
const isKnown = (value) => value !== null && value !== undefined;

/** Returns whether any of `series` has the two values that a line needs. */
export const hasData = (series) => series.some(({ values }) => values.filter(isKnown).length >= 2);

/** Renders a sparkline for a table row. */
export function spark(values, label) {
  const known = (values ?? []).filter(isKnown);
  if (known.length < 2) return null;
  const max = Math.max(...known) || 1;
  const point = (value, index) => `${isKnown(values[index - 1]) ? "L" : "M"}${((index * 96) / (values.length - 1)).toFixed(1)} ${(18 - (value / max) * 18).toFixed(1)}h0`;
  const path = values.map((value, index) => (isKnown(value) ? point(value, index) : "")).join("");
  return svg("svg", { class: "spark", viewBox: "-1 -2 98 22", role: "img", "aria-label": label }, svg("path", { d: path }));
}

/**
 * Renders a line chart with axes, a legend and a tooltip.
 *
 * `times` are in ms since the epoch. A series is `{label, values}`, with one value or null for each time. `format`
 * turns a value into text with its unit. `steps` optionally lists the allowed distances between y-axis ticks, and `max`
 * fixes the top of that axis.
 */
export function chart({ title, times, series, format, steps, max }) {
  const latest = ({ values }) => format(values.findLast(isKnown));
  const description = `${title}: ${series.map((item) => `${item.label} ${latest(item)}`).join(", ")}`;
  return h("figure.chart", { "data-key": `chart ${title}` },
    h("figcaption", null, h("span.title", null, title),
      h("span.legend", null, series.map((item, index) => h("span", null, swatch(index), item.label, " ", h("strong", null, latest(item)))))),
    hasData(series)
      ? h("time-chart", { role: "img", "aria-label": description, props: { times, series, format, steps, max } })
      : h("p.placeholder", null, "Not enough history yet."));
}

/** Tick distances for an axis in seconds. */
export const DURATION_STEPS = [1, 2, 5, 10, 30, 60, 120, 300, 600, 1800, 3600, 7200, 21600, 43200, 86400, 604800, 2592000, 31536000];
/** Tick distances for a y-axis of whole numbers. */
export const COUNT_STEPS = Array.from({ length: 45 }, (_, index) => [1, 2, 5][index % 3] * 10 ** Math.floor(index / 3));

const swatch = (index) => h("span.swatch", { style: { background: `var(--series-${index % SERIES_COLORS})` } });

/** The element that owns a uPlot instance, so that the instance survives redraws of the page. */
class TimeChart extends HTMLElement {
  #props;
  #plot = null;
  /** The series labels and colors that the plot was created with. */
  #layoutKey = null;
  #resizeObserver = new ResizeObserver(() => this.#plot?.setSize({ width: this.clientWidth, height: HEIGHT }));

  get props() {
    return this.#props;
  }

  set props(props) {
    this.#props = props;
    if (this.isConnected) this.#draw();
  }

  connectedCallback() {
    this.#resizeObserver.observe(this);
    this.#draw();
  }

  disconnectedCallback() {
    this.#resizeObserver.disconnect();
    this.#plot?.destroy();
    this.#plot = null;
  }

  #draw() {
    const { times, series } = this.#props;
    const data = [times, ...series.map(({ values }) => values)];
    const style = getComputedStyle(this);
    const color = (name) => style.getPropertyValue(name);
    const layoutKey = JSON.stringify([color("--canvas-text"), series.map(({ label }) => label)]);
    if (this.#plot && layoutKey === this.#layoutKey) return this.#plot.setData(data);
    this.#plot?.destroy();
    this.#layoutKey = layoutKey;
    const tooltip = h("div.tooltip", { hidden: true });
    this.#plot = new uPlot(this.#options(color, tooltip), data, this);
    this.#plot.over.append(tooltip);
  }

  #options(color, tooltip) {
    const axis = { stroke: color("--canvas-text"), font: `11px ${color("font-family")}`, ticks: { show: false } };
    const line = (_, index) => {
      const stroke = color(`--series-${index % SERIES_COLORS}`);
      return { stroke, width: 1.75, fill: this.#props.series.length <= 2 ? `${stroke}1a` : undefined, points: { show: false } };
    };
    return {
      width: this.clientWidth,
      height: HEIGHT,
      ms: 1,
      padding: [8, 26, 0, 0],
      legend: { show: false },
      cursor: { y: false, drag: { x: false } },
      scales: { y: { range: (_plot, _min, max) => [0, this.#props.max ?? (max > 0 ? max * 1.1 : 1)] } },
      series: [{}, ...this.#props.series.map(line)],
      axes: [
        {
          ...axis,
          size: 26,
          space: 62,
          incrs: DURATION_STEPS.map((seconds) => seconds * 1000),
          grid: { show: false },
          values: (_plot, ticks, _axis, _space, step) => ticks.map((tick) => tickLabel(tick, step)),
        },
        {
          ...axis,
          space: 32,
          ...(this.#props.steps && { incrs: this.#props.steps }),
          grid: { stroke: color("--canvas-grid"), width: 1 },
          size: (_plot, labels) => 16 + 6.5 * Math.max(4, ...(labels ?? []).map((label) => label.length)),
          values: (_plot, ticks) => ticks.map((tick) => this.#props.format(tick)),
        },
      ],
      hooks: { setCursor: [(plot) => this.#moveTooltip(plot, tooltip)] },
    };
  }

  #moveTooltip({ cursor, over }, tooltip) {
    const { times, series, format } = this.#props;
    tooltip.hidden = !isKnown(cursor.idx);
    if (tooltip.hidden) return;
    const row = ({ label, values }, index) => h("p", null, swatch(index), label, " ", h("strong", null, format(values[cursor.idx])));
    tooltip.replaceChildren(h("p.muted", null, time(times[cursor.idx], false)), ...series.map(row));
    const fitsRight = cursor.left + tooltip.offsetWidth + 12 < over.clientWidth;
    tooltip.style.left = `${fitsRight ? cursor.left + 12 : cursor.left - tooltip.offsetWidth - 12}px`;
  }
}

/** Formats a tick of the time axis with the precision that the distance between ticks, in ms, needs. */
function tickLabel(millis, step) {
  const date = new Date(millis);
  if (step >= 86_400_000) return date.toLocaleDateString("en", { month: "short", day: "numeric" });
  return date.toTimeString().slice(0, step < 60_000 ? 8 : 5);
}

customElements.define("time-chart", TimeChart);
