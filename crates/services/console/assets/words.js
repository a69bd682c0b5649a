// Numbers, times and sizes as people read them. What is not known is said to be so.

export const UNKNOWN = "–";

const plain = new Intl.NumberFormat("en");
const short = new Intl.NumberFormat("en", { maximumSignificantDigits: 3 });

export const count = (number) => (number === null || number === undefined ? UNKNOWN : plain.format(number));

export const plural = (number, one, many = `${one}s`) => `${count(number)} ${number === 1 ? one : many}`;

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

export const rate = (perSecond) => (perSecond === null || perSecond === undefined ? UNKNOWN : `${perSecond > 0 && perSecond < 1 ? "< 1" : plain.format(Math.round(perSecond))} /s`);

export function duration(seconds) {
  if (seconds === null || seconds === undefined) return UNKNOWN;
  if (seconds < 1) return seconds === 0 ? "0 s" : "< 1 s";
  const units = [[86400, "d", "h", 3600], [3600, "h", "min", 60], [60, "min", "s", 1]];
  for (const [large, name, next, small] of units) {
    if (seconds >= large) {
      const rest = Math.floor((seconds % large) / small);
      return `${Math.floor(seconds / large)} ${name}${rest ? ` ${rest} ${next}` : ""}`;
    }
  }
  return `${Math.floor(seconds)} s`;
}

const two = (number) => String(number).padStart(2, "0");
const isDay = (a, b) => a.toDateString() === b.toDateString();

/** A time of this place, with the date unless it is today. */
export function time(millis, withMillis = true) {
  const at = new Date(Number(millis));
  if (Number.isNaN(at.getTime()) || Number(millis) < 0) return String(millis);
  const clock = `${two(at.getHours())}:${two(at.getMinutes())}:${two(at.getSeconds())}`;
  const exact = withMillis ? `${clock}.${String(at.getMilliseconds()).padStart(3, "0")}` : clock;
  return isDay(at, new Date()) ? exact : `${at.getFullYear()}-${two(at.getMonth() + 1)}-${two(at.getDate())} ${exact}`;
}

export function iso(millis) {
  const at = new Date(Number(millis));
  return Number.isNaN(at.getTime()) ? `${millis}, which is no time` : at.toISOString();
}

/** The records that a group has to read, as its coordinator counts them. */
export function toRead(lag) {
  if (!lag || lag.records === null || lag.records === undefined) return UNKNOWN;
  return `${lag.at_most && lag.records > 0 ? "≤ " : ""}${count(lag.records)}`;
}
