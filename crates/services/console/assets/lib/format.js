// Formats numbers, times and sizes for display. Unknown values are shown as a dash.

export const UNKNOWN = "–";

// By default, negative zero would be formatted as "-0".
const plain = new Intl.NumberFormat("en", { signDisplay: "negative" });
const short = new Intl.NumberFormat("en", { maximumSignificantDigits: 3, signDisplay: "negative" });

export const count = (number) => (number === null || number === undefined ? UNKNOWN : plain.format(number));

export const plural = (number, singular, many = `${singular}s`) => `${count(number)} ${number === 1 ? singular : many}`;

export function size(bytes) {
  if (bytes === null || bytes === undefined) return UNKNOWN;
  const units = ["B", "KB", "MB", "GB", "TB", "PB"];
  let unit = 0;
  while (bytes >= 999.5 && unit < units.length - 1) {
    bytes /= 1000;
    unit += 1;
  }
  return `${short.format(bytes)} ${units[unit]}`;
}

export const rate = (perSecond) => (perSecond === null || perSecond === undefined ? UNKNOWN : `${perSecond > 0 && perSecond < 1 ? "< 1" : plain.format(Math.round(perSecond))}/s`);

export function duration(seconds) {
  if (seconds === null || seconds === undefined) return UNKNOWN;
  if (seconds < 1) return seconds === 0 ? "0 s" : "< 1 s";
  const units = [[86400, "d", "h", 3600], [3600, "h", "min", 60], [60, "min", "s", 1]];
  for (const [large, name, next, small] of units) {
    if (seconds >= large) {
      const remainder = Math.floor((seconds % large) / small);
      return `${Math.floor(seconds / large)} ${name}${remainder ? ` ${remainder} ${next}` : ""}`;
    }
  }
  return `${Math.floor(seconds)} s`;
}

/** The name of the time zone in which times are shown and entered. */
export const TIME_ZONE = new Intl.DateTimeFormat().resolvedOptions().timeZone;

const padTwoDigits = (number) => String(number).padStart(2, "0");
const isSameDay = (a, b) => a.toDateString() === b.toDateString();

/** Formats a timestamp in local time. Includes the date unless it is today. */
export function time(millis, withMillis = true) {
  const date = new Date(Number(millis));
  if (Number.isNaN(date.getTime()) || Number(millis) < 0) return String(millis);
  const clock = `${padTwoDigits(date.getHours())}:${padTwoDigits(date.getMinutes())}:${padTwoDigits(date.getSeconds())}`;
  const exact = withMillis ? `${clock}.${String(date.getMilliseconds()).padStart(3, "0")}` : clock;
  return isSameDay(date, new Date()) ? exact : `${date.getFullYear()}-${padTwoDigits(date.getMonth() + 1)}-${padTwoDigits(date.getDate())} ${exact}`;
}

export function iso(millis) {
  const date = new Date(Number(millis));
  return Number.isNaN(date.getTime()) ? `${millis} (invalid timestamp)` : date.toISOString();
}

/** Formats a lag in records. "≤" marks an upper bound, "≥" a sum that lacks partitions, and "≈" both. */
export function formatLag(lag) {
  if (!lag || lag.records === null || lag.records === undefined) return UNKNOWN;
  const isUpperBound = lag.is_upper_bound && lag.records > 0;
  if (lag.unreachable > 0) return `${isUpperBound ? "≈" : "≥"} ${count(lag.records)}`;
  return `${isUpperBound ? "≤ " : ""}${count(lag.records)}`;
}

/** Formats a time lag. "≥" marks a maximum that lacks partitions. */
export function formatTimeLag(lag) {
  if (!lag || lag.seconds === null || lag.seconds === undefined) return UNKNOWN;
  if (lag.unreachable > 0) return lag.seconds >= 1 ? `≥ ${duration(lag.seconds)}` : UNKNOWN;
  return duration(lag.seconds);
}
