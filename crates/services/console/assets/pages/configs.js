// The table of configs and the config editors, which the topic page and the cluster page share.

import { post } from "../lib/api.js";
import { openDialog } from "../lib/dialog.js";
import { h } from "../lib/dom.js";
import { duration, size } from "../lib/format.js";
import { badge, button, callout, emptyState, field, searchBox, segmented, select, simpleTable } from "../lib/ui.js";

const TIME_UNITS = [[1, "milliseconds"], [1000, "seconds"], [60_000, "minutes"], [3_600_000, "hours"], [86_400_000, "days"]];
const SIZE_UNITS = [[1, "bytes"], [1e3, "KB"], [1e6, "MB"], [2 ** 20, "MiB"], [1e9, "GB"], [2 ** 30, "GiB"], [1e12, "TB"]];
const UNLIMITED = ["-1", "Unlimited"];
const SAME_AS_TOTAL = ["-2", "Same as total retention"];

/** Returns the `[value, label]` pairs of a config's negative values that have a special meaning. */
function specialValues(name) {
  if (!/^(log\.)?(local\.)?retention\.(ms|bytes)$/.test(name)) return [];
  return name.includes("local.") ? [SAME_AS_TOTAL, UNLIMITED] : [UNLIMITED];
}

/** Formats a duration or size config with its unit, such as "7 d". Returns null for other configs. */
export function withUnit(name, value) {
  const special = specialValues(name).find(([number]) => number === value);
  if (special) return special[1];
  const number = Number(value);
  if (!(number >= 1000) || number > Number.MAX_SAFE_INTEGER) return null;
  if (name.endsWith(".ms")) return duration(number / 1000);
  const binary = SIZE_UNITS.findLast(([factor, label]) => label.endsWith("iB") && number % factor === 0);
  const bytes = binary && number / binary[0] < 1000 ? `${number / binary[0]} ${binary[1]}` : size(number);
  if (name.endsWith(".bytes.per.second")) return `${bytes}/s`;
  return name.endsWith(".bytes") ? bytes : null;
}

/** Renders a name that can wrap after its dots. */
const configName = ({ name }) => h("code.config-name", null, name.split(/(?<=\.)/).map((part) => [part, h("wbr")]));

function renderValue(config, value) {
  if (config.is_secret) return h("em", null, "hidden");
  if (value === null || value === "") return h("em", null, value === null ? "not set" : "empty");
  const readable = withUnit(config.name, value);
  return [h("code", null, value), readable && [" ", h("span.muted.unit", null, `(${readable})`)]];
}

/** Renders a number with a choice of units for a duration or size config. Read it with `readQuantity`. */
export function quantityField(label, { name, value }, values, hint) {
  const [units, fallback] = name.endsWith(".ms") ? [TIME_UNITS, 86_400_000] : [SIZE_UNITS, 1e9];
  const number = Number(value);
  const factor = number > 0 ? units.findLast(([candidate]) => number % candidate === 0)[0] : fallback;
  const unit = number < 0 ? value : String(factor);
  const isSpecial = Number(values[`${name} unit`] ?? unit) < 0;
  const amount = h("input",
    { name, type: "number", min: 0, step: "any", required: true, disabled: isSpecial, value: number < 0 ? "" : number / factor });
  return h("div.quantity", null,
    field(label, amount),
    select([...units, ...specialValues(name)], { name: `${name} unit`, "aria-label": `Unit of ${label.toLowerCase()}`, value: unit }),
    hint && h("p.muted", null, hint));
}

/** Returns the config value that the user has entered in a `quantityField`. */
export function readQuantity({ name, value }, values) {
  const unit = Number(values[`${name} unit`]);
  const number = unit < 0 ? unit : Math.round(Number(values[name]) * unit);
  // Keep an unchanged value as it is, because a JavaScript number cannot hold every 64-bit integer.
  return number === Number(value) ? value : BigInt(number).toString();
}

export const byName = (configs) => Object.fromEntries(configs.map((config) => [config.name, config]));

/** Returns the entries of `values` that differ from the current configs. Throws if there are none. */
export function changedValues(configs, values) {
  const changed = Object.entries(values).filter(([name, value]) => configs[name].value !== value);
  if (!changed.length) throw new Error("You have not changed any value.");
  return Object.fromEntries(changed);
}

/** Renders the old and new value of each config in `changes`, where null resets a config. */
export function changeTable(configs, changes) {
  const newValue = (config) => {
    if (changes[config.name] !== null) return renderValue(config, changes[config.name]);
    return config.default_value === null ? h("em", null, "the default") : [renderValue(config, config.default_value), badge("default")];
  };
  return simpleTable({
    label: "Changes",
    rows: Object.keys(changes).map((name) => configs[name]),
    columns: [
      { name: "Config", render: configName },
      { name: "Old value", render: (config) => renderValue(config, config.value) },
      { name: "New value", render: newValue },
    ],
  });
}

/** Renders a description, in which backticks mark code. */
export const description = (text) => text?.split("`").map((part, index) => (index % 2 ? h("code", null, part) : part));

function valueControl(config) {
  const properties = { name: "value", value: config.value ?? "", autofocus: true };
  if (config.is_secret) return h("input", { ...properties, type: "password", autocomplete: "new-password" });
  if (config.type === "BOOLEAN") return select(["true", "false"], properties);
  const choices = config.type === "STRING" && config.valid_values?.match(/^\[([\w, -]+)\]$/)?.[1].split(", ");
  if (choices && choices.includes(config.value)) return select(choices, properties);
  return h("input", { ...properties, autocomplete: "off", spellcheck: "false" });
}

function valueFields(config, values) {
  const hints = [
    withUnit(config.name, values.value ?? config.value),
    config.valid_values && `Valid values: ${config.valid_values}`,
    config.default_value && `Default: ${config.default_value}`,
  ];
  return [
    config.description && h("p.muted.config-text", null, description(config.description)),
    field("Value", valueControl(config), hints.filter(Boolean).join(" · ")),
  ];
}

/**
 * Returns a function that renders a filterable table of configs with their editors. `scope` names what the configs
 * belong to. `effect(changes)` resolves to elements that explain a change, and `save(changes)` makes it.
 * `mayEdit()` returns whether to offer changes.
 */
export function configTable(page, { scope, mayEdit, effect, save }) {
  const setQuery = (changes) => {
    page.setQuery({ ...Object.fromEntries(page.query), ...changes }, { replace: true });
    page.update();
  };
  const change = (config, isReset) => {
    const changes = (values) => ({ [config.name]: isReset ? null : values.value });
    openDialog(page, {
      title: `${isReset ? "Reset" : "Edit"} ${config.name}`,
      action: isReset ? "Reset" : "Save",
      wide: true,
      fields: isReset ? undefined : (values) => valueFields(config, values),
      review: async (values) => {
        const checked = await post("/api/configs/check", changes(values));
        return [`This change applies to ${scope}.`, changeTable(byName([config]), checked), await effect(checked)];
      },
      submit: async (values) => {
        await save(changes(values));
        return `${isReset ? "Reset" : "Changed"} ${config.name}.`;
      },
    });
  };
  const readOnlyBadge = (config) => {
    if (config.is_mirrored) return badge("mirrored", null, "Set by a mirror");
    if (config.must_be_cluster_wide) return badge("cluster-wide only", null, "Can be changed only for all brokers");
    return badge("static", null, "Can be changed only in the config file, with a restart");
  };
  const canReset = (config) => config.is_overridden && !config.must_be_cluster_wide;
  const actions = (config) => (config.is_read_only ? readOnlyBadge(config) : [
    canReset(config) && button(`Reset ${config.name}`, { icon: "RotateCcw", iconOnly: true, small: true, onclick: () => change(config, true) }),
    button(`Edit ${config.name}`, { icon: "Pencil", iconOnly: true, small: true, onclick: () => change(config, false) }),
  ]);
  const columns = () => [
    { name: "Name", render: (config) => [configName(config), h("p.muted.config-text.wide", null, description(config.description))] },
    {
      name: "Value",
      kind: "config-value",
      render: (config) => [
        renderValue(config, config.value),
        config.is_overridden && config.default_value && h("p.muted.config-text", null, "Default: ", renderValue(config, config.default_value)),
      ],
    },
    { name: "Source", kind: "wide", render: (config) => badge(config.source, config.is_overridden ? "info" : null) },
    mayEdit() && { name: "Actions", kind: "row-actions", render: actions },
  ].filter(Boolean);
  return (configs, tools) => {
    const [filter, show] = [page.query.get("filter") ?? "", page.query.get("show") ?? ""];
    const views = [["", "All"], ["changed", "Non-default"], configs.some((config) => config.is_read_only) && ["editable", "Editable"]];
    const isShown = (config) => ({ changed: !config.is_default, editable: !config.is_read_only })[show] ?? true;
    const matches = (config) => `${config.name} ${config.description ?? ""}`.toLowerCase().includes(filter.toLowerCase());
    const rank = (config) => (config.is_overridden ? 0 : config.is_default ? 2 : 1);
    return [
      h("div.tools", null, tools,
        searchBox("Filter configs", { value: filter, oninput: (event) => setQuery({ filter: event.target.value }) }),
        segmented("Configs to show", views.filter(Boolean), show, (value) => setQuery({ show: value }))),
      h("div.configs", null, simpleTable({
        label: "Configs",
        id: (config) => config.name,
        rows: configs.filter((config) => isShown(config) && matches(config)).sort((a, b) => rank(a) - rank(b)),
        columns: columns(),
        empty: emptyState({ icon: "Search", title: "No matching configs", text: "Change the filter to see more." }),
      })),
    ];
  };
}

/** Explains that a part of a response could not be loaded. Returns nothing if it was loaded. */
export const unavailable = (part) => (part?.error_message ? callout("info", `Unavailable: ${part.error_message}.`) : null);
