// Status badges of consumer groups.

import { time } from "./format.js";
import { badge } from "./ui.js";

/** The label and tone for each `lag.trend.state`. */
const TRENDS = {
  caught_up: ["Caught up", "good"],
  keeping_up: ["Keeping up", "good"],
  catching_up: ["Catching up", "info"],
  steady: ["Steady lag"],
  falling_behind: ["Slow", "warn"],
  stalled: ["Stalled", "bad"],
  abandoned: ["No members", "warn"],
};

/** The time lag from which a group needs attention whatever its trend, as in src/overview/groups.rs. */
export const FAR_BEHIND_SECONDS = 300;

/** Renders how a group copes with its lag, or nothing if that is unknown. */
export function lagBadge(lag) {
  if (!lag) return null;
  const state = lag.records === 0 ? "caught_up" : lag.trend?.state;
  const title = lag.trend && `The group ${lag.trend.text}`;
  const [label, tone] = TRENDS[state] ?? [];
  if (!tone && lag.seconds >= FAR_BEHIND_SECONDS) return badge("Far behind", "warn", title);
  return label ? badge(label, tone, title) : null;
}

/** Returns when a lag was measured, such as "as of 12:01:05", or null. In lists, that is up to a minute ago. */
export const lagAge = (lag) => (lag?.at_ms ? `as of ${time(lag.at_ms, false)}` : null);

/** Renders a group's state, such as Stable. */
export function stateBadge(state) {
  if (state === "Stable") return badge(state, "good");
  return state && badge(state, ["Empty", "Dead"].includes(state) ? null : "info");
}
