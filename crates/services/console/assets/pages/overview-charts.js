// The overview's charts. Thalweg brokers supply their history. For other brokers, the page takes its own samples.

import { COUNT_STEPS, chart, hasData } from "../lib/chart.js";
import { h } from "../lib/dom.js";
import { UNKNOWN, size } from "../lib/format.js";

const MAX_SAMPLES = 2000;
const compact = new Intl.NumberFormat("en", { notation: "compact", maximumSignificantDigits: 3 });
const orUnknown = (format) => (value) => (value === null || value === undefined ? UNKNOWN : format(value));

export const shortCount = orUnknown((value) => compact.format(value));
export const recordRate = orUnknown((value) => `${compact.format(value)}/s`);
export const byteRate = orUnknown((value) => `${size(value)}/s`);
export const percent = orUnknown((fraction) => `${Math.round(fraction * 100)}%`);
const latency = orUnknown((millis) => (millis >= 1000 ? `${compact.format(millis / 1000)} s` : `${+millis.toPrecision(2)} ms`));

export const onlineCount = (brokers) => brokers.filter((broker) => broker.is_online).length;

/** Returns the used fraction of the fullest disk, or null if no broker reports one. */
export function highestDiskUsage(brokers) {
  const known = brokers.map((broker) => broker.disk_used).filter((used) => used !== null);
  return known.length ? Math.max(...known) : null;
}

/** Collects a history from successive responses, in the format of the brokers' history. */
export function pageSampler() {
  const samples = [];
  const add = ({ at_ms: time, end_offsets: offsets, groups, brokers }) => {
    const last = samples.at(-1);
    if (last && time <= last.time) return;
    // The sums are comparable only if they cover the same partitions.
    const hasRate = last?.offsets?.partitions === offsets?.partitions && offsets?.sum >= last?.offsets?.sum;
    const rate = hasRate ? ((offsets.sum - last.offsets.sum) * 1000) / (time - last.time) : null;
    samples.push({ time, offsets, rate, lag: groups.lag?.records ?? null, disk: highestDiskUsage(brokers), online: onlineCount(brokers) });
    if (samples.length > MAX_SAMPLES) samples.shift();
  };
  const history = (periodMillis) => {
    const recent = samples.filter(({ time }) => time >= samples.at(-1).time - periodMillis);
    const column = (name) => recent.map((sample) => sample[name]);
    return { times: column("time"), records_in: column("rate"), lag: column("lag"), disk_used: column("disk"), brokers: column("online") };
  };
  return { add, history };
}

/** Each series is `[label, field of the history]`. */
const CHARTS = [
  { title: "Throughput", series: [["In", "bytes_in"], ["Out", "bytes_out"]], format: byteRate },
  { title: "Records", series: [["In", "records_in"], ["Out (estimate)", "records_out"]], format: recordRate },
  { title: "Latency (p99)", series: [["Produce", "produce_p99_ms"], ["Fetch", "fetch_p99_ms"]], format: latency },
  { title: "Consumer lag", series: [["Records (sampled each minute)", "lag"]], format: shortCount, steps: COUNT_STEPS },
  { title: "Disk usage", series: [["Fullest disk", "disk_used"]], format: percent, max: 1, steps: [0.25] },
  { title: "Brokers", series: [["Online", "brokers"]], format: shortCount, steps: COUNT_STEPS },
];

/** Renders the charts that have something to draw. */
export function charts(history) {
  const seriesOf = (options) => options.series
    .filter(([, field]) => history[field])
    .map(([label, field]) => ({ label, values: history[field] }));

  const all = CHARTS.map((options) => ({ ...options, times: history.times, series: seriesOf(options) }));
  const drawable = all.filter(({ series }) => hasData(series));
  return h("div.overview-charts", { "data-key": "charts" }, drawable.map(chart));
}
