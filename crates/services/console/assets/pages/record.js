// Record panel: shows a record in any format with its schemas, and offers the actions on it.

import { get, path } from "../lib/api.js";
import { highlight, indentJson, unescapeJson } from "../lib/code.js";
import { h } from "../lib/dom.js";
import { count, iso, plural, size, time } from "../lib/format.js";
import { badge, button, callout, details, icon, select } from "../lib/ui.js";
import { openProduceDialog, openRedriveDialog } from "./produce.js";
import { SCHEMA_TYPES, subjectLink } from "./schema-dialogs.js";

/** The formats whose text is JSON. */
export const JSON_FORMATS = ["json", "avro", "protobuf", "json schema"];

const bytesOf = (base64) => Uint8Array.from(atob(base64), (character) => character.charCodeAt(0));

/** Returns the size of a key or value in the topic. `bytes` is the size after decoding. */
const storedSize = (payload) => (payload.base64 === undefined ? payload.bytes : atob(payload.base64).length);

function hexadecimal(bytes) {
  const rows = [];
  for (let index = 0; index < Math.min(bytes.length, 16384); index += 16) {
    const row = [...bytes.subarray(index, index + 16)];
    const digits = row.map((byte) => byte.toString(16).padStart(2, "0")).join(" ");
    rows.push(`${index.toString(16).padStart(6, "0")}  ${digits.padEnd(48)} ${row.map((byte) => (byte > 31 && byte < 127 ? String.fromCharCode(byte) : "·")).join("")}`);
  }
  return rows.join("\n");
}

/** Decodes bytes in the format that the user selected. */
function decodeAs(format, bytes) {
  const view = new DataView(bytes.buffer);
  const sizeError = (sizes) => `Cannot decode ${plural(bytes.length, "byte")} as this number type: expected ${sizes} bytes`;
  switch (format) {
    case "hex": return hexadecimal(bytes);
    case "json": return highlight(indentJson(new TextDecoder().decode(bytes)));
    case "integer": return { 1: () => view.getInt8(0), 2: () => view.getInt16(0), 4: () => view.getInt32(0), 8: () => view.getBigInt64(0) }[bytes.length]?.().toString() ?? sizeError("1, 2, 4 or 8");
    case "decimal": return { 4: () => view.getFloat32(0), 8: () => view.getFloat64(0) }[bytes.length]?.().toString() ?? sizeError("4 or 8");
    default: return new TextDecoder().decode(bytes);
  }
}

const FORMATS = [["", "Auto-detect"], ["json", "JSON"], ["text", "Text"], ["integer", "Integer"], ["decimal", "Floating point"], ["hex", "Hex"]];

/** Renders a button that copies `text` to the clipboard. */
export function copyButton(page, label, text) {
  const copy = async () => {
    await navigator.clipboard.writeText(text);
    page.toast("Copied to the clipboard.");
  };
  // Browsers provide the clipboard only on HTTPS and on local addresses.
  return Boolean(navigator.clipboard) && button(label, { icon: "Copy", iconOnly: true, small: true, onclick: copy });
}

function content(payload, format) {
  if (format) return decodeAs(format, bytesOf(payload.base64));
  if (payload.format === "binary" && payload.base64) return hexadecimal(bytesOf(payload.base64));
  return JSON_FORMATS.includes(payload.format) ? highlight(indentJson(unescapeJson(payload.text))) : payload.text;
}

function schemaLine({ subject, version, id, type }) {
  return h("p.schema-line", null, icon("FileJson"), subject && subjectLink(subject, version), h("span.muted", null, `${SCHEMA_TYPES[type]} · ID ${id}`));
}

/** Renders the whole of a Kafka Connect envelope, collapsed. `title` is "Key" or "Value". */
function envelope(title, field) {
  return h("details.reference", null,
    h("summary", null, `${title} with its Connect schema`),
    h("pre", { tabindex: 0 }, content(field, "")));
}

function headerList(headers) {
  const text = (value) => (value ? value.text || h("em", null, "empty") : h("em", null, "null"));
  return h("section.part", null, h("div.part-header", null, h("h3", null, "Headers ", badge(count(headers.length)))),
    headers.length > 0 && details(headers.map(({ name, value }) => [name, h("span.data", null, text(value))])));
}

function deadLetterInfo({ framework, topic, partition, offset, reason }) {
  return callout("warn",
    h("p", null, `Dead-lettered by ${framework}. Source: topic `, h("a", { href: path("topics", topic) }, topic),
      partition !== null && `, partition ${partition}`, offset !== null && `, offset ${offset}`, "."),
    reason && h("p.data", null, reason));
}

/** Creates the panel for the records of the topic `name`. `onProduced` is called after the user has written a record. */
export function recordPanel(page, name, { canWrite, canRedrive, onClose, onProduced, onRedriven }) {
  const state = { request: null, record: null, errorMessage: null, formats: {} };
  const set = (changes) => {
    Object.assign(state, changes);
    page.update();
  };
  async function open(partition, offset) {
    const request = get(path("api", "topics", name, "records", partition, offset), {}, page.signal);
    set({ request, record: null, errorMessage: null, formats: {} });
    const outcome = await request.then((record) => ({ record }), (error) => ({ errorMessage: error.message }));
    if (state.request === request) set(outcome);
  }
  const part = (title, payload, nullLabel) => {
    if (!payload) return h("section.part", null, h("div.part-header", null, h("h3", null, title, " ", badge(nullLabel))));
    const format = state.formats[title] ?? "";
    const setFormat = (event) => set({ formats: { ...state.formats, [title]: event.target.value } });
    // Kafka Connect's envelope starts with a long schema, so its payload comes first.
    const isUnwrapped = Boolean(payload.payload) && !format;
    const shown = isUnwrapped ? payload.payload : payload;
    return h("section.part", null,
      h("div.part-header", null, h("h3", null, title, " ", badge(`${payload.format} · ${size(storedSize(payload))}`)),
        payload.base64 !== undefined && select(FORMATS, { "aria-label": `${title} format`, value: format, onchange: setFormat }),
        copyButton(page, `Copy ${title.toLowerCase()}`, shown.text)),
      payload.schema && schemaLine(payload.schema),
      h("pre", { tabindex: 0, role: "group", "aria-label": title }, content(shown, format)),
      isUnwrapped && envelope(title, payload),
      shown.is_truncated && h("p.muted", null, "Truncated. Download the record to see all of it."));
  };
  const actions = (record) => {
    const edit = (isTombstone) => () => openProduceDialog(page, name, { like: record, isTombstone, onProduced });
    const redrive = () => openRedriveDialog(page, name, [record], onRedriven);
    const canEdit = !record.has_hidden && canWrite();
    return h("div.actions", null,
      record.dead_letter && canRedrive() && button("Redrive", { icon: "Undo2", small: true, onclick: redrive }),
      canEdit && button("Edit and produce", { icon: "Pencil", small: true, onclick: edit(false) }),
      canEdit && record.key && record.value
        && button("Delete key", { kind: "danger", icon: "Trash2", small: true, onclick: edit(true) }));
  };
  const body = (record) => [
    actions(record),
    record.kind && h("p", null, badge(record.kind, "info")),
    record.dead_letter && deadLetterInfo(record.dead_letter),
    part("Key", record.key, "no key"),
    part("Value", record.value, "null (tombstone)"),
    headerList(record.headers),
  ];
  const view = () => {
    const { record, errorMessage } = state;
    const placeholder = errorMessage ? callout("bad", errorMessage) : h("p.muted", null, "Loading …");
    return h("aside.record.card", { "aria-label": "Record" },
      h("div.card-header", null,
        h("div", null, h("h2", null, record ? `Partition ${record.partition}, offset ${count(record.offset)}` : "Record"),
          record && h("p.muted", { title: iso(record.timestamp) }, `${time(record.timestamp)} · ${size(record.bytes)}`)),
        button("Close", { kind: "ghost", icon: "X", iconOnly: true, onclick: onClose })),
      h("div.card-body", null, record ? body(record) : placeholder));
  };
  return { open, view };
}
