// Status badges of consumer groups.

import { h } from "./dom.js";
import { formatLag, time } from "./format.js";
import { badge } from "./ui.js";

/** The label and tone for each `lag.status`. */
const STATUSES = {
  caught_up: ["Caught up", "good"],
  keeping_up: ["Keeping up", "good"],
  waiting: ["Open transaction", "info"],
  catching_up: ["Catching up", "info"],
  steady: ["Steady lag"],
  abandoned: ["No members", "warn"],
  incomplete: ["Lag unknown", "warn"],
  far_behind: ["Far behind", "warn"],
  falling_behind: ["Slow", "warn"],
  blocked: ["Blocked", "bad"],
  stalled: ["Stalled", "bad"],
};

/** The time lag from which a group needs attention whatever its trend, as in the crate admin-tools. */
export const FAR_BEHIND_SECONDS = 300;

/** Returns the tone of a group's status, if it has one. */
export const lagTone = (lag) => STATUSES[lag.status]?.[1];

/** Renders how a group copes with its lag, or nothing if that is unknown. */
export function lagBadge(lag) {
  if (!lag?.status) return null;
  const [label, tone] = STATUSES[lag.status];
  return badge(label, tone, lag.trend && `The group ${lag.trend.text}`);
}

/** Returns when a lag was measured, such as "as of 12:01:05", or null. In lists, that is up to a minute ago. */
export const lagAge = (lag) => (lag?.at_ms ? `as of ${time(lag.at_ms, false)}` : null);

/** Renders a lag in records for a table, with its age as the tooltip. */
export const lagCell = (lag) => h("span", { title: lagAge(lag) }, formatLag(lag));

/** Renders a group's state, such as Stable. */
export function stateBadge(state) {
  if (state === "Stable") return badge(state, "good");
  return state && badge(state, ["Empty", "Dead"].includes(state) ? null : "info");
}
