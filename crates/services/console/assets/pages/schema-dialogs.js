// The forms and dialogs that check and change schemas.

import { buildUrl, path, post, remove } from "../lib/api.js";
import { openDialog } from "../lib/dialog.js";
import { h } from "../lib/dom.js";
import { plural } from "../lib/format.js";
import { button, callout, field, select } from "../lib/ui.js";

export const SCHEMA_TYPES = { AVRO: "Avro", PROTOBUF: "Protobuf", JSON: "JSON Schema" };

export const LEVELS = {
  BACKWARD: "Consumers with the new schema can read data written with the latest version. Upgrade consumers first.",
  BACKWARD_TRANSITIVE: "Consumers with the new schema can read data written with any earlier version. Upgrade consumers first.",
  FORWARD: "Consumers with the latest version can read data written with the new schema. Upgrade producers first.",
  FORWARD_TRANSITIVE: "Consumers with any earlier version can read data written with the new schema. Upgrade producers first.",
  FULL: "The new schema and the latest version can read each other's data. Upgrade in any order.",
  FULL_TRANSITIVE: "The new schema and all earlier versions can read each other's data. Upgrade in any order.",
  NONE: "New versions are not checked, so a change can break consumers.",
};

export const subjectApi = (name, ...rest) => path("api", "schemas", "subjects", name, ...rest);
export const subjectLink = (name, version) => h("a", { href: buildUrl(path("schemas", name), { version }) }, version ? `${name} v${version}` : name);
export const reasonList = (reasons) => h("ul.reasons", null, reasons.map((reason) => h("li", null, reason)));

/** Returns whether the console can change the registry at all. `data` describes a subject or the list of subjects. */
export const isWritable = (page, data) => !page.session.read_only && !data.foreign_registry;

/** Explains why the schemas cannot be changed. */
export function registryNotice({ foreign_registry: foreign, mode }) {
  if (foreign) return callout("info", foreign);
  return mode !== "READWRITE" && callout("info", `The registry is in ${mode} mode for these schemas, which restricts changes.`);
}

/** Creates the editable fields of a schema. `initial` is `{type, text, references}`. */
export function schemaForm(page, initial) {
  const model = { ...initial, references: initial.references.map((reference) => ({ ...reference })) };
  const bind = (target, name) => ({ value: target[name], oninput: (event) => (target[name] = event.target.value) });
  const setReferences = (references) => {
    model.references = references;
    page.update();
  };
  const referenceRow = (reference) => h("div.input-row", null,
    h("input", { "aria-label": "Reference name", placeholder: "Name or import path", required: true, ...bind(reference, "name") }),
    h("input", { "aria-label": "Referenced subject", placeholder: "Subject", required: true, ...bind(reference, "subject") }),
    h("input.narrow", { "aria-label": "Referenced version", placeholder: "Latest", type: "number", min: 1, ...bind(reference, "version") }),
    button("Remove reference", { kind: "ghost", icon: "X", iconOnly: true, onclick: () => setReferences(model.references.filter((one) => one !== reference)) }));
  const addReference = () => setReferences([...model.references, { name: "", subject: "", version: "" }]);
  return {
    view: () => [
      h("div.field-row", null, field("Type", select(Object.entries(SCHEMA_TYPES), bind(model, "type")))),
      field("Schema", h("textarea", { rows: 15, required: true, spellcheck: "false", ...bind(model, "text") })),
      h("fieldset", null, h("legend", null, "References"), model.references.map(referenceRow),
        button("Add reference", { icon: "Plus", small: true, "data-key": "add", onclick: addReference })),
    ],
    body: () => ({
      schemaType: model.type,
      schema: model.text,
      references: model.references.map((reference) => ({ ...reference, version: Number(reference.version) || -1 })),
    }),
    model,
  };
}

/** Explains why a schema that the subject already has as version `existing` cannot become a new version. */
function existingNotice({ existing, latest }) {
  if (existing === latest) return `This schema is already the latest version, ${latest}.`;
  return `This schema is already version ${existing}. Registering it again changes nothing: version ${latest} stays the latest. `
    + `To roll back, delete the versions after ${existing}.`;
}

/** Renders the result of a compatibility check. */
export function checkResult({ compatibility, latest, existing, conflict }) {
  if (existing !== null) return callout("info", existingNotice({ existing, latest }));
  if (conflict) {
    return callout("bad", h("strong", null, `Not compatible with version ${conflict.version} under ${compatibility}`), reasonList(conflict.reasons));
  }
  if (latest === null) return callout("good", "The schema is valid. The subject has no version to compare it with.");
  if (compatibility === "NONE") return callout("warn", "The schema is valid. It was not compared, because the compatibility level is NONE.");
  return callout("good", h("strong", null, `Compatible under ${compatibility}`), h("p", null, LEVELS[compatibility]));
}

/** Opens the dialog that registers a version of the subject `name`, or of a new subject if `name` is null. */
export function openRegisterDialog(page, name, initial = { type: "AVRO", text: "", references: [] }) {
  const form = schemaForm(page, initial);
  const subjectOf = (values) => name ?? values.subject.trim();
  const hint = "Name the subject TOPIC-value or TOPIC-key to use it for a topic's records.";
  openDialog(page, {
    title: name ? `New version of ${name}` : "Register schema",
    action: "Register",
    wide: true,
    fields: () => [!name && field("Subject", h("input", { name: "subject", required: true, pattern: ".*\\S.*", autofocus: true }), hint), form.view()],
    review: async (values) => {
      const result = await post(subjectApi(subjectOf(values), "check"), form.body());
      if (result.existing !== null) throw new Error(existingNotice(result));
      if (result.conflict) throw new Error(`Not ${result.compatibility} compatible with version ${result.conflict.version}: ${result.conflict.reasons.join("; ")}`);
      return [checkResult(result), `Producers that use the latest version of ${subjectOf(values)} will write with this schema.`];
    },
    submit: async (values) => {
      const { id, version } = await post(subjectApi(subjectOf(values), "versions"), form.body());
      page.go(buildUrl(path("schemas", subjectOf(values)), { version }));
      return `The schema is version ${version} of ${subjectOf(values)}, with ID ${id}.`;
    },
  });
}

/** Opens the dialog for the compatibility level of the subject `data.name`, or for the global level if there is no name. */
export function openCompatibilityDialog(page, data) {
  const current = !data.name || data.has_own_compatibility ? data.compatibility : "";
  const options = [...(data.name ? [["", "Inherit the global level"]] : []), ...Object.keys(LEVELS)];
  const inheritHint = "Removes all of the subject's own settings, so that it follows the global ones.";
  openDialog(page, {
    title: data.name ? `Compatibility of ${data.name}` : "Global compatibility",
    action: "Save",
    fields: ({ level = current }) => [
      field("Compatibility level", select(options, { name: "level", value: current }), LEVELS[level] ?? inheritHint),
      h("p.muted", null, `Applies to new versions${data.name ? "" : " of every subject that has no level of its own"}. Existing versions are not checked again.`),
    ],
    submit: async ({ level }) => {
      if (level === "" && current === "") return null;
      await post(data.name ? subjectApi(data.name, "compatibility") : "/api/schemas/compatibility", { compatibility: level || null });
      return level ? `Set the compatibility level to ${level}.` : "The subject now inherits its compatibility level.";
    },
  });
}

function deletionEffect(data, targets, permanent) {
  const isTarget = (number) => targets.some(({ version }) => version === number);
  const blockers = data.referenced_by.filter((other) => isTarget(other.to) && (permanent || !other.is_deleted));
  if (blockers.length) {
    throw new Error(`Delete the schemas that reference it first: ${blockers.map((other) => `${other.subject} v${other.version}`).join(", ")}.`);
  }
  const latest = data.versions.findLast(({ version, is_deleted: isDeleted }) => !isDeleted && !isTarget(version));
  const topics = [...new Set(data.topics.map(({ topic }) => topic))].join(", ");
  const next = latest ? `the latest version will be ${latest.version}` : "no version will remain, so the console will not check new records";
  return [
    `This deletes ${plural(targets.length, "version")}: ${targets.map(({ version, id }) => `v${version} (ID ${id})`).join(", ")}.`,
    permanent
      ? callout("warn", "Records written with these IDs become unreadable, unless another subject has the same schema. You cannot undo this.")
      : callout("info", "This is a soft delete. Existing records stay readable, and you can delete the schema permanently afterward."),
    topics && `Used by ${topics}${permanent ? "" : `: ${next}`}.`,
  ];
}

/** Opens the dialog that deletes one version, or the whole subject. A soft-deleted target is deleted permanently. */
export function openDeleteDialog(page, data, version) {
  const live = data.versions.filter((one) => !one.is_deleted);
  const permanent = version ? version.is_deleted : live.length === 0;
  const all = permanent ? data.versions : live;
  const what = version ? `version ${version.version} of ${data.name}` : `subject ${data.name}`;
  openDialog(page, {
    title: `${permanent ? "Permanently delete" : "Delete"} ${what}?`,
    action: permanent ? "Delete permanently" : "Delete",
    danger: true,
    confirmName: permanent || !version ? data.name : undefined,
    review: async () => deletionEffect(data, version ? [version] : all, permanent),
    submit: async () => {
      await remove(buildUrl(subjectApi(data.name, ...(version ? ["versions", version.version] : [])), { permanent }));
      page.go(version && (!permanent || data.versions.length > 1) ? path("schemas", data.name) : "/schemas");
      return `${permanent ? "Permanently deleted" : "Deleted"} ${what}.`;
    },
  });
}
