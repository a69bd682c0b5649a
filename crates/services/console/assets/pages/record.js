// Record panel: view a record in any format, copy it, edit and produce it, or redrive it if it is a dead letter.

import { get, path, post } from "../lib/api.js";
import { h } from "../lib/dom.js";
import { count, iso, plural, size, time } from "../lib/format.js";

const bytesOf = (base64) => Uint8Array.from(atob(base64), (character) => character.charCodeAt(0));

/** Indents JSON without parsing it, so that numbers keep their full precision. */
export function pretty(text) {
  const tokens = text.match(/"(?:[^"\\]|\\.)*"|[{}[\],:]|[^\s{}[\],:"]+/gs) ?? [];
  const out = [];
  let depth = 0;
  const line = () => out.push(`\n${"  ".repeat(depth)}`);
  tokens.forEach((token, index) => {
    if (token === "}" || token === "]") {
      depth -= 1;
      if (!"{[".includes(tokens[index - 1])) line();
      out.push(token);
    } else if (token === "{" || token === "[") {
      depth += 1;
      out.push(token);
      if (!"}]".includes(tokens[index + 1])) line();
    } else if (token === ",") {
      out.push(token);
      line();
    } else if (token === ":") {
      out.push(": ");
    } else {
      const kind = token.startsWith('"') ? (tokens[index + 1] === ":" ? "name" : "text") : "literal";
      out.push([kind, token]);
    }
  });
  return out;
}

const HIGHLIGHT_MAX = 100_000;

function highlight(text) {
  const parts = pretty(text);
  if (text.length > HIGHLIGHT_MAX) return parts.map((part) => (Array.isArray(part) ? part[1] : part)).join("");
  return parts.map((part) => (Array.isArray(part) ? h(`span.${part[0]}`, null, part[1]) : part));
}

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
    case "json": return highlight(new TextDecoder().decode(bytes));
    case "integer": return { 1: () => view.getInt8(0), 2: () => view.getInt16(0), 4: () => view.getInt32(0), 8: () => view.getBigInt64(0) }[bytes.length]?.().toString() ?? sizeError("1, 2, 4 or 8");
    case "decimal": return { 4: () => view.getFloat32(0), 8: () => view.getFloat64(0) }[bytes.length]?.().toString() ?? sizeError("4 or 8");
    default: return new TextDecoder().decode(bytes);
  }
}

const FORMATS = [["", "Auto-detect"], ["json", "JSON"], ["text", "Text"], ["integer", "Integer"], ["decimal", "Floating point"], ["hex", "Hex"]];

export function recordPanel(page, name, onClose) {
  const state = { record: null, errorMessage: null, formats: {}, form: null, redrivePlan: null };
  const set = (changes) => {
    Object.assign(state, changes);
    page.update();
  };
  async function open(partition, offset) {
    set({ record: null, errorMessage: null, formats: {} });
    try {
      set({ record: await get(path("api", "topics", name, "records", partition, offset), {}, page.signal) });
    } catch (error) {
      if (error.name !== "AbortError") set({ errorMessage: error.message });
    }
  }
  const close = () => {
    set({ record: null, errorMessage: null });
    onClose();
  };

  const part = (title, payload, nullLabel) => {
    if (!payload) return h("section.part", null, h("h3", null, title), h("p", null, h("em", null, nullLabel)));
    const selectedFormat = state.formats[title] ?? "";
    const content = selectedFormat ? decodeAs(selectedFormat, bytesOf(payload.base64)) : payload.format === "binary" && payload.base64 ? hexadecimal(bytesOf(payload.base64)) : ["json", "avro", "protobuf", "json schema"].includes(payload.format) ? highlight(payload.text) : payload.text;
    const selectFormat = (event) => set({ formats: { ...state.formats, [title]: event.target.value } });
    return h("section.part", null,
      h("div.head", null, h("h3", null, title), h("span.muted", null, `${payload.format}, ${size(payload.bytes)}`),
        payload.base64 !== undefined && h("select", { "aria-label": `${title} format`, value: selectedFormat, onchange: selectFormat }, FORMATS.map(([key, item]) => h("option", { value: key }, item))),
        h("button.muted", { type: "button", onclick: () => navigator.clipboard.writeText(payload.text) }, "Copy")),
      h("pre", { tabindex: 0, "aria-label": title }, content),
      payload.is_truncated && h("p.muted", null, "Truncated. Download the record to see all of it."));
  };
  const headers = (all) => h("section.part", null, h("h3", null, all.length ? plural(all.length, "header") : "No headers"),
    all.length > 0 && h("dl.headers", null, all.map(({ name: key, value }) => h("div", null, h("dt", null, key), h("dd", null, value ? value.text || h("em", null, "empty") : h("em", null, "null"))))));
  const deadLetterInfo = (origin) => h("section.dead-letter", null,
    h("p", null, `Dead-lettered by ${origin.framework}. Source: topic `, h("a", { href: path("topics", origin.topic) }, origin.topic), origin.partition === null ? "" : `, partition ${origin.partition}`, origin.offset === null ? "" : `, offset ${origin.offset}`, "."),
    origin.reason && h("p.muted", null, origin.reason),
    !page.session?.read_only && h("button", { type: "button", onclick: () => redrive([`${state.record.partition}:${state.record.offset}`]) }, "Redrive"));

  const details = () => {
    const { record } = state;
    if (!record) return h("aside.record", { "aria-label": "Record" }, h("div.head", null, h("h2", null, "Record"), h("button.muted", { type: "button", onclick: close }, "Close")), h("p", { class: state.errorMessage ? "bad" : "muted" }, state.errorMessage ?? "Loading …"));
    return h("aside.record", { "aria-label": "Record" },
      h("div.head", null, h("h2", null, `Partition ${record.partition}, offset ${count(record.offset)}`),
        h("button.muted", { type: "button", onclick: close }, "Close")),
      h("div.head", null, h("span.muted", { title: iso(record.timestamp) }, `${time(record.timestamp)} · ${size(record.bytes)}`),
        !page.session?.read_only && !record.has_hidden && h("button", { type: "button", onclick: () => openEditor(record) }, "Edit and produce"),
        !page.session?.read_only && !record.has_hidden && record.key && record.value && h("button.muted", { type: "button", title: "Produces a tombstone, so that compaction removes the key", onclick: () => openEditor(record, true) }, "Delete key")),
      record.kind && h("p.muted", null, record.kind),
      record.dead_letter && deadLetterInfo(record.dead_letter),
      part("Key", record.key, "No key"), part("Value", record.value, "Null (tombstone)"), headers(record.headers));
  };

  // Text and JSON are edited directly. Unchanged parts are copied from the original record.
  // Data with a schema is edited as JSON and serialized again with the same schema.
  const isEditable = (payload) => !payload || (payload.base64 !== undefined && !payload.is_truncated && (payload.edit || ["json", "text"].includes(payload.format)));
  const indented = (text) => pretty(text).map((part) => (Array.isArray(part) ? part[1] : part)).join("");
  function openEditor(template, isTombstone = false) {
    const field = (payload) => {
      const edited = payload?.edit && payload.format !== "json schema" ? indented(payload.edit.text) : payload?.edit?.text ?? payload?.text;
      const text = payload && isEditable(payload) ? edited : "";
      return { text, originalText: text, isNull: template ? !payload : false, isReadOnly: !isEditable(payload), format: payload?.format, edit: payload?.edit };
    };
    set({ form: { like: template, topic: name, key: { ...field(template?.key), isNull: !template?.key }, value: { ...field(template?.value), isNull: isTombstone || Boolean(template && !template.value) }, headers: (template?.headers ?? []).map((item) => ({ name: item.name, value: item.value, text: item.value?.text ?? "", isNull: !item.value })), errorMessage: null, done: null } });
  }
  async function send(event) {
    event.preventDefault();
    const { form } = state;
    const fields = new FormData(event.target);
    const body = {};
    if (form.like) body.like = { topic: name, partition: form.like.partition, offset: form.like.offset };
    for (const part of ["key", "value"]) {
      const { isNull, text, originalText, isReadOnly, edit } = form[part];
      const original = form.like?.[part] ?? null;
      const isSame = form.like && (isReadOnly || (isNull ? !original : original && text === originalText));
      if (!isSame) body[part] = isNull ? null : edit ? { json: text } : { text };
    }
    body.headers = form.headers.map(({ name: key, value, text, isNull }) => ({ name: key, value: isNull ? null : value && text === value.text ? { base64: value.base64 } : { text } }));
    if (fields.get("partition") !== "") body.partition = Number(fields.get("partition"));
    try {
      const written = await post(path("api", "topics", fields.get("topic"), "records"), body);
      set({ form: { ...form, errorMessage: null, done: `Produced to partition ${written.partition}, offset ${count(written.offset)}` } });
    } catch (error) {
      set({ form: { ...form, errorMessage: error.message, done: null } });
    }
  }
  const editorDialog = () => {
    const { form } = state;
    const change = (model, field) => (event) => {
      model[field] = event.target.type === "checkbox" ? event.target.checked : event.target.value;
      page.update();
    };
    const input = (title, model, nullLabel) => h("fieldset", null, h("legend", null, title),
      model.isReadOnly ? h("p.muted", null, `The original ${model.format} bytes are sent unchanged.`) : h("textarea", { "aria-label": title, rows: title === "Key" ? 1 : 10, autofocus: title === "Value", disabled: model.isNull, value: model.text, oninput: change(model, "text"), spellcheck: "false" }),
      model.edit && h("p.muted", null, model.edit.is_lossless ? `Will be serialized as ${model.format}.` : h("span.warn", null, `Some fields are not in the ${model.format} schema and will be lost if you edit this data.`)),
      h("label.check", null, h("input", { type: "checkbox", checked: model.isNull, onchange: change(model, "isNull") }), nullLabel));
    const removeHeader = (index) => () => {
      form.headers.splice(index, 1);
      page.update();
    };
    const header = (item, index) => h("div.tools", null,
      h("input", { "aria-label": "Header name", value: item.name, oninput: change(item, "name") }),
      h("input", { "aria-label": "Header value", value: item.text, disabled: item.isNull, oninput: change(item, "text") }),
      h("label.check", null, h("input", { type: "checkbox", checked: item.isNull, onchange: change(item, "isNull") }), "null"),
      h("button.muted", { type: "button", onclick: removeHeader(index), "aria-label": `Remove header ${item.name}` }, "Remove"));
    return h("dialog.wide-dialog", { "aria-labelledby": "write", onclose: () => set({ form: null }) },
      h("form", { onsubmit: send }, h("h2", { id: "write" }, form.like ? "Edit and produce" : "Produce record"),
        h("div.tools", null, h("label", null, "Topic", h("input", { name: "topic", required: true, value: name })),
          h("label", null, "Partition", h("input.narrow", { name: "partition", inputmode: "numeric", pattern: "[0-9]*", placeholder: "by key" }))),
        input("Key", form.key, "No key"), input("Value", form.value, "Null value (a tombstone, not the string null)"),
        h("fieldset", null, h("legend", null, "Headers"), form.headers.map(header),
          h("button.muted", { type: "button", onclick: () => { form.headers.push({ name: "", text: "", value: null, isNull: false }); page.update(); } }, "Add header")),
        h("p.bad", { role: "alert" }, form.errorMessage), h("p.success", { role: "status" }, form.done),
        h("div.buttons", null, h("button.primary", null, "Produce"), h("button", { type: "button", onclick: () => set({ form: null }) }, "Close"))));
  };

  async function redrive(recordIds, execute = false) {
    const records = recordIds.map((recordId) => recordId.split(":")).map(([partition, offset]) => ({ partition: Number(partition), offset: Number(offset) }));
    try {
      set({ redrivePlan: { recordIds, ...(await post(path("api", "topics", name, "redrive"), { records, execute })), execute } });
    } catch (error) {
      set({ redrivePlan: { recordIds, records: [], errorMessage: error.message } });
    }
  }
  const redriveDialog = () => {
    const { recordIds, records, errorMessage, execute } = state.redrivePlan;
    const ready = records.filter((item) => item.to);
    const row = (item) => h("li", null, `${item.partition}:${item.offset} `, item.to ? `to ${item.to.topic}${item.to.partition === null ? "" : `, partition ${item.to.partition}`}${item.to.offset === null ? "" : `, offset ${item.to.offset}`}` : h("span.bad", null, `skipped: ${item.error_message}`));
    return h("dialog", { "aria-labelledby": "letters", onclose: () => set({ redrivePlan: null }) },
      h("h2", { id: "letters" }, execute ? `${plural(ready.length, "record")} redriven` : `Redrive ${plural(ready.length, "record")}?`),
      h("p.muted", null, "Each record is produced to the source topic named in its headers, without the error headers. The dead letters are not deleted."),
      h("ul.plain", { tabindex: 0, "aria-label": "Records" }, records.map(row)), h("p.bad", { role: "alert" }, errorMessage),
      h("div.buttons", null, !execute && ready.length > 0 && h("button.primary", { type: "button", onclick: () => redrive(recordIds, true) }, "Confirm redrive"),
        h("button", { type: "button", onclick: () => set({ redrivePlan: null }) }, "Close")));
  };

  const isOpen = () => Boolean(state.record || state.errorMessage);
  const view = () => [(isOpen() || page.query.get("open")) && details(), state.form && editorDialog(), state.redrivePlan && redriveDialog()];
  return { open, openEditor, redrive, isOpen, view };
}
