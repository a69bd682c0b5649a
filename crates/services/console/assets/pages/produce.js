// The dialogs that write records: produce a new or edited record, and redrive dead letters.

import { get, path, post } from "../lib/api.js";
import { indentJson } from "../lib/code.js";
import { openDialog } from "../lib/dialog.js";
import { h } from "../lib/dom.js";
import { count, plural } from "../lib/format.js";
import { badge, button, callout, checkbox, field, select, simpleTable } from "../lib/ui.js";
import { SCHEMA_TYPES } from "./schema-dialogs.js";

/**
 * Returns the form's state for a key or value. `original` is that part of the copied record, if any. `mode` is "auto"
 * (the schema if there is one, otherwise text), "raw" (text that bypasses the schema), "base64" or "null".
 */
function initialPart(original, isNull) {
  const isText = original && !original.is_truncated && (original.edit || ["json", "text"].includes(original.format));
  let text = original?.base64 ?? "";
  if (isText) text = original.edit && original.format !== "json schema" ? indentJson(original.edit.text) : original.edit?.text ?? original.text;
  const initial = { mode: original && !isText ? "base64" : "auto", text };
  return { ...initial, initial, original, mode: isNull ? "null" : initial.mode, wasNull: isNull, message: null };
}

/** Returns the API's input for a key or value, or undefined if the server should copy the original bytes. */
function partInput(part, name, schema, isSameTopic) {
  const { mode, text, original, initial, message } = part;
  if (mode === "null") return null;
  const isUnchanged = original && mode === initial.mode && text === initial.text;
  const fitsTopic = !schema || original?.schema?.subject === schema.subject || (name === "key" && isSameTopic);
  if (isUnchanged && (fitsTopic || original.base64 === undefined)) return undefined;
  if (mode === "base64") return { base64: text.trim() };
  if (mode === "raw") return { text, raw: true };
  return original?.edit ? { json: text, message } : { text, message };
}

/** Returns the schema that will encode a part. An edited copy keeps its schema, unless the topic requires another subject. */
function effectiveSchema({ original }, topicSchema) {
  const keepsOwn = original?.schema && (!topicSchema || topicSchema.subject === original.schema.subject);
  return keepsOwn ? original.schema : topicSchema;
}

function partHint({ mode, original }, schema) {
  if (mode === "null") return schema?.subject && h("p.muted", null, `Anything that you enter is encoded with ${schema.subject}.`);
  if (original && original.base64 === undefined) return h("p.muted", null, "The original is too large to edit. Leave this empty to copy it.");
  if (!schema) return null;
  if (mode !== "auto") return callout("warn", "These bytes bypass the schema. Consumers that expect the schema may fail to read the record.");
  const name = schema.subject ? `${schema.subject} version ${schema.version}` : "the original record";
  return [
    h("p.muted", null, `Enter JSON. It is checked and encoded with the ${SCHEMA_TYPES[schema.type]} schema of ${name} (ID ${schema.id}).`),
    original?.edit?.is_lossless === false && callout("warn", "Some fields are not in the schema, and will be lost if you edit this data."),
  ];
}

function partFields(page, title, part, topicSchema) {
  const set = (changes) => {
    Object.assign(part, changes);
    page.update();
  };
  const schema = effectiveSchema(part, topicSchema);
  const modes = [
    ...(schema ? [["auto", `${SCHEMA_TYPES[schema.type]} (from JSON)`], ["raw", "Raw text (no schema)"]] : [["auto", "Text or JSON"]]),
    ["base64", "Raw bytes (Base64)"],
    ["null", title === "Key" ? "No key" : "Null (tombstone)"],
  ];
  const samples = (part.mode === "auto" && schema?.samples) || [];
  const sample = samples.find(({ message }) => message === part.message) ?? samples[0];
  const setMode = ({ target: { value: mode } }) => {
    const textFor = (one) => (one === "base64" ? part.original?.base64 ?? "" : part.initial.text);
    set({ mode, text: part.text === textFor(part.mode) ? textFor(mode) : part.text });
  };
  // Typing into a null key or value gives it contents, and erasing them makes it null again.
  const onInput = ({ target: { value: text } }) => {
    const mode = part.mode === "null" ? part.initial.mode : part.mode;
    set({ text, mode: part.wasNull && !text ? "null" : mode });
  };
  return h("div.part", { role: "group", "aria-label": `${title} input` },
    h("div.part-header", null, h("h3", null, title),
      sample && button("Insert sample", { icon: "Braces", small: true, "aria-label": `Insert sample ${title.toLowerCase()}`, onclick: () => set({ text: sample.text }) }),
      samples.length > 1 && select(samples.map(({ message }) => message), {
        "data-key": "message", "aria-label": `${title} message type`, value: sample.message, onchange: (event) => set({ message: event.target.value }),
      }),
      select(modes, { "data-key": "mode", "aria-label": `${title} encoding`, value: part.mode, onchange: setMode })),
    h("textarea", {
      "aria-label": title, rows: title === "Key" ? 1 : 10, autofocus: title === "Value", spellcheck: "false", oninput: onInput,
      value: part.mode === "null" ? "" : part.text, placeholder: part.mode === "null" ? "null" : null,
    }),
    partHint(part, schema));
}

function headerFields(page, headers) {
  const change = (action) => (event) => {
    action(event.target);
    page.update();
  };
  const row = (header, index) => h("div.input-row", null,
    h("input", {
      "aria-label": "Header name", placeholder: "Name", value: header.name,
      required: header.isNew && header.text !== "",
      oninput: change(({ value }) => (header.name = value)),
    }),
    h("input", { "aria-label": "Header value", placeholder: "Value", value: header.text, disabled: header.isNull, oninput: change(({ value }) => (header.text = value)) }),
    checkbox("null", { checked: header.isNull, onchange: change(({ checked }) => (header.isNull = checked)) }),
    button(`Remove header ${header.name}`, { kind: "ghost", icon: "X", iconOnly: true, onclick: change(() => headers.splice(index, 1)) }));
  const add = change(() => headers.push({ name: "", text: "", value: null, isNull: false, isNew: true }));
  return h("fieldset", { "data-key": "headers" }, h("legend", null, "Headers"), headers.map(row),
    button("Add header", { icon: "Plus", small: true, "data-key": "add", onclick: add }));
}

function headerInput({ name, value, text, isNull }) {
  if (isNull) return { name, value: null };
  return { name, value: value && text === value.text ? { base64: value.base64 } : { text } };
}

/** Opens the produce form for `topic`. `like` is a record to start from, and `onProduced` is called after a write. */
export function openProduceDialog(page, topic, { like, isTombstone, onProduced }) {
  const parts = { key: initialPart(like?.key, !like?.key), value: initialPart(like?.value, isTombstone || (like && !like.value)) };
  const headers = (like?.headers ?? []).map(({ name, value }) => ({ name, value, text: value?.text ?? "", isNull: !value }));
  const state = { schemas: {}, loading: null };
  const loadSchemas = (name) => {
    const request = get(path("api", "schemas", "topics", name), {}, page.signal)
      .catch((error) => ({ warning: `Cannot look up the schemas of ${name}: ${error.message}` }))
      .then((schemas) => {
        if (state.loading !== request) return;
        state.schemas = schemas;
        for (const part of Object.values(parts)) part.message = null;
        page.update();
      });
    state.loading = request;
  };
  loadSchemas(topic);
  const submit = async (values) => {
    await state.loading;
    const input = (name) => partInput(parts[name], name, state.schemas[name], values.topic === topic);
    const written = await post(path("api", "topics", values.topic, "records"), {
      like: like && { topic, partition: like.partition, offset: like.offset },
      partition: values.partition === "" ? null : Number(values.partition),
      key: input("key"),
      value: input("value"),
      headers: headers.filter(({ name, isNew }) => name || !isNew).map(headerInput),
    });
    onProduced();
    return `Produced to partition ${written.partition} of ${values.topic}, offset ${count(written.offset)}.`;
  };
  const fields = () => [
    h("div.field-row", null,
      field("Topic", h("input", { name: "topic", required: true, value: topic, onchange: ({ target }) => target.value && loadSchemas(target.value) })),
      field("Partition",
        h("input", { name: "partition", inputmode: "numeric", pattern: "[0-9]*", placeholder: "Chosen by key" }),
        like?.key && `In ${topic}, the same key stays in partition ${like.partition}.`)),
    h("div.fields", null, state.schemas.warning && callout("warn", state.schemas.warning)),
    isTombstone && callout("warn", "A tombstone marks the key as deleted. In a compacted topic, compaction then removes the key's earlier records."),
    partFields(page, "Key", parts.key, state.schemas.key),
    partFields(page, "Value", parts.value, state.schemas.value),
    headerFields(page, headers),
  ];
  const title = (isTombstone && "Delete key") || (like ? "Edit and produce" : "Produce record");
  openDialog(page, { title, action: "Produce", wide: true, fields, submit });
}

const positionOf = (record) => `${record.partition}:${record.offset}`;
const PREVIEW_CHARACTERS = 40;

/** Renders the `outcomes` of a redrive or its preview. `deadLetters` are the records as the page shows them. */
function redriveTable(outcomes, deadLetters) {
  const byPosition = new Map(deadLetters.map((record) => [positionOf(record), record]));
  const contents = (outcome) => {
    const { key, value } = byPosition.get(positionOf(outcome));
    return h("span.data", null, (value ?? key)?.text.slice(0, PREVIEW_CHARACTERS));
  };
  const destination = ({ to, times_redriven: times, error_message: reason }) => {
    if (!to) return [badge("skipped", "bad"), ` ${reason}`];
    return [
      `${to.topic}${to.partition === null ? "" : `, partition ${to.partition}`} `,
      times > 0 && badge("already redriven", "warn"),
      to.is_expired && badge("older than the retention", "warn"),
    ];
  };
  const columns = [
    { name: "Dead letter", render: positionOf },
    { name: "Value", render: contents },
    { name: "Destination", render: destination },
  ];
  return simpleTable({ label: "Dead letters", columns, rows: outcomes });
}

/** Renders the choices of a redrive, with the warnings that its `preview` calls for. */
function redriveOptions(preview) {
  const sendable = preview.filter(({ to }) => to);
  const repeated = sendable.filter((outcome) => outcome.times_redriven > 0).length;
  const expired = sendable.filter(({ to }) => to.is_expired).length;
  return [
    expired > 0 && callout("warn",
      `${plural(expired, "record is", "records are")} older than the source topic's retention.`,
      " With the original timestamp, such a record may be deleted before a consumer reads it."),
    sendable.some(({ to }) => to.is_expired === null)
      && callout("warn", "The source topic's retention is unknown. It may delete records with old timestamps at once."),
    checkbox("Use the current time instead of the original timestamps", { name: "renews", checked: expired > 0 }),
    repeated > 0 && checkbox(
      `Also send the ${plural(repeated, "record that was", "records that were")} already redriven`,
      { name: "repeats" }),
  ];
}

/** Opens the dialog that sends `deadLetters` back to their source topics. `onRedriven` gets those that were sent. */
export function openRedriveDialog(page, topic, deadLetters, onRedriven) {
  const url = path("api", "topics", topic, "redrive");
  let preview = [];
  openDialog(page, {
    title: `Redrive ${plural(deadLetters.length, "dead letter")}?`,
    action: "Redrive",
    wide: true,
    review: async () => {
      const records = deadLetters.map(({ partition, offset }) => ({ partition, offset }));
      preview = (await post(url, { records })).records;
      return [
        "Each record is produced to the source topic named in its headers, without the error headers."
          + " The dead letters are not deleted.",
        redriveOptions(preview),
        redriveTable(preview, deadLetters),
      ];
    },
    submit: async ({ renews, repeats }) => {
      // With the counts of the preview, the server sends nothing twice if this request is repeated.
      const records = preview.filter((outcome) => repeats || outcome.times_redriven === 0)
        .map(({ partition, offset, times_redriven }) => ({ partition, offset, times_redriven }));
      if (records.length === 0) throw new Error("All of these records were already redriven.");

      const result = await post(url, { records, execute: true, new_timestamps: Boolean(renews) });
      onRedriven(result.records.filter((outcome) => outcome.to || outcome.times_redriven > 0));

      const failed = result.records.filter(({ to }) => !to);
      if (failed.length === 0) return `${plural(result.sent, "record")} redriven.`;
      const title = `${count(result.sent)} of ${plural(records.length, "record")} redriven`;
      const fields = () => redriveTable(failed, deadLetters);
      return openDialog(page, { title, action: "Close", wide: true, fields, submit: () => null });
    },
  });
}
