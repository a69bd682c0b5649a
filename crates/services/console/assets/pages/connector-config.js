// The dialogs that create a connector and edit its config. Kafka Connect validates the config before the review.

import { get, path, post } from "../lib/api.js";
import { openDialog } from "../lib/dialog.js";
import { h } from "../lib/dom.js";
import { callout, field, select, simpleTable } from "../lib/ui.js";

const toJson = (config) => JSON.stringify(config, null, 2);
const editor = (config, hint) => field("Config (JSON)", h("textarea", { name: "config", rows: 12, spellcheck: "false", value: toJson(config) }), hint);

function parseConfig(text) {
  try {
    return JSON.parse(text);
  } catch (error) {
    throw new Error(`The config is not valid JSON: ${error.message}`);
  }
}

/** Validates a config and renders its differences from the stored one. Throws the errors that Connect has found. */
async function reviewChanges(name, config) {
  const { errors, changes } = await post(path("api", "connectors", name, "validate"), { config });
  if (errors.length) throw new Error(errors.map((error) => `${error.name}: ${error.message}`).join("\n"));
  if (!changes.length) throw new Error("The config has not changed.");
  const value = (text) => (text === null ? h("em", null, "not set") : h("code.config-text", null, text));
  const columns = [
    { name: "Config", render: (change) => value(change.name) },
    changes.some((change) => change.from !== null) && { name: "Current value", render: (change) => value(change.from) },
    { name: "New value", render: (change) => value(change.to) },
  ];
  return [callout("good", "Kafka Connect has validated this config."), simpleTable({ label: "Changes", columns: columns.filter(Boolean), rows: changes })];
}

/** Returns a plugin's config definitions and a function that loads them. */
function pluginReference(page) {
  const state = { name: null, configs: [], errorMessage: null };
  const load = async (name) => {
    Object.assign(state, { name, configs: [], errorMessage: null });
    const loaded = await get(path("api", "connector-plugins", name), {}, page.signal).catch((error) => ({ errorMessage: error.message }));
    if (state.name === name) Object.assign(state, loaded);
    page.update();
  };
  const columns = [
    { name: "Config", render: (config) => h("code", null, config.name) },
    { name: "Default", render: (config) => (config.required ? "required" : h("code.config-text", null, config.default)) },
    { name: "Description", kind: "wide", render: (config) => config.documentation },
  ];
  const view = () => (state.errorMessage ? h("p.muted", null, state.errorMessage) : state.configs.length > 0 && h("details.reference", null,
    h("summary", null, "Configs of this connector class"), simpleTable({ label: "Available configs", columns, rows: state.configs })));
  return { state, load, view };
}

export function editConnector(page, connector) {
  const reference = pluginReference(page);
  reference.load(connector.class);
  openDialog(page, {
    title: `Edit ${connector.name}`,
    action: "Apply",
    wide: true,
    fields: () => [editor(connector.config, "Secrets appear as ********. To change anything but tasks.max, enter each of them again in full."), reference.view()],
    review: async ({ config }) => [await reviewChanges(connector.name, parseConfig(config)), "The connector and its tasks restart with the new config."],
    submit: async ({ config }) => {
      await post(path("api", "connectors", connector.name, "config"), { config: parseConfig(config) });
      return `Updated connector ${connector.name}.`;
    },
  });
}

export function createConnector(page) {
  const reference = pluginReference(page);
  const state = { plugins: [], errorMessage: null };
  get("/api/connector-plugins", {}, page.signal)
    .then(({ plugins }) => (state.plugins = plugins), (error) => (state.errorMessage = error.message))
    .then(() => page.update());
  // A worker can have several versions of one class.
  const options = () => [["", "Select a class"], ...new Map(state.plugins.map((plugin) => [plugin.class, `${plugin.class.split(".").at(-1)} (${plugin.type})`]))];
  const needsValue = (config) => config.required && !["name", "connector.class"].includes(config.name);
  const template = () => ({
    "connector.class": reference.state.name,
    "tasks.max": "1",
    ...(state.plugins.some((plugin) => plugin.class === reference.state.name && plugin.type === "sink") && { topics: "" }),
    ...Object.fromEntries(reference.state.configs.filter(needsValue).map((config) => [config.name, ""])),
  });
  const isLoaded = () => reference.state.configs.length > 0 || reference.state.errorMessage;
  openDialog(page, {
    title: "Create connector",
    action: "Create",
    wide: true,
    fields: () => [
      h("div.field-row", null,
        field("Name", h("input", { name: "name", required: true, autocomplete: "off", autofocus: true })),
        field("Class", select(options(), { onchange: ({ target }) => target.value && reference.load(target.value) }))),
      editor(isLoaded() ? template() : {}, "Select a class to start from its required configs, or paste a config."),
      reference.view(),
      state.errorMessage && callout("warn", state.errorMessage),
    ],
    review: ({ name, config }) => reviewChanges(name.trim(), parseConfig(config)),
    submit: async ({ name, config }) => {
      await post("/api/connectors", { name: name.trim(), config: parseConfig(config) });
      page.go(path("connect", name.trim()));
      return `Created connector ${name.trim()}.`;
    },
  });
}
