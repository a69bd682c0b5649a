// One record with all of its bytes: looked at in any format, copied, edited and sent again, or sent back to where it failed.

import { get, path, post } from "./ask.js";
import { h } from "./dom.js";
import { count, iso, plural, size, time } from "./words.js";

const bytesOf = (base64) => Uint8Array.from(atob(base64), (letter) => letter.charCodeAt(0));

/** Indents JSON without reading it: a number keeps every digit that was written. */
export function pretty(text) {
  const tokens = text.match(/"(?:[^"\\]|\\.)*"|[{}[\],:]|[^\s{}[\],:"]+/gs) ?? [];
  const out = [];
  let depth = 0;
  const line = () => out.push(`\n${"  ".repeat(depth)}`);
  tokens.forEach((token, at) => {
    if (token === "}" || token === "]") {
      depth -= 1;
      if (!"{[".includes(tokens[at - 1])) line();
      out.push(token);
    } else if (token === "{" || token === "[") {
      depth += 1;
      out.push(token);
      if (!"}]".includes(tokens[at + 1])) line();
    } else if (token === ",") {
      out.push(token);
      line();
    } else if (token === ":") {
      out.push(": ");
    } else {
      const kind = token.startsWith('"') ? (tokens[at + 1] === ":" ? "name" : "text") : "literal";
      out.push([kind, token]);
    }
  });
  return out;
}

const COLOURED_MAX = 100_000;

function coloured(text) {
  const parts = pretty(text);
  if (text.length > COLOURED_MAX) return parts.map((part) => (Array.isArray(part) ? part[1] : part)).join("");
  return parts.map((part) => (Array.isArray(part) ? h(`span.${part[0]}`, null, part[1]) : part));
}

function hexadecimal(bytes) {
  const rows = [];
  for (let at = 0; at < Math.min(bytes.length, 16384); at += 16) {
    const row = [...bytes.subarray(at, at + 16)];
    const digits = row.map((byte) => byte.toString(16).padStart(2, "0")).join(" ");
    rows.push(`${at.toString(16).padStart(6, "0")}  ${digits.padEnd(48)} ${row.map((byte) => (byte > 31 && byte < 127 ? String.fromCharCode(byte) : "·")).join("")}`);
  }
  return rows.join("\n");
}

/** Bytes in a format that the reader has chosen. */
function as(format, bytes) {
  const view = new DataView(bytes.buffer);
  const wrong = (sizes) => `${plural(bytes.length, "byte")} are no such number: it has ${sizes}`;
  switch (format) {
    case "hex": return hexadecimal(bytes);
    case "json": return coloured(new TextDecoder().decode(bytes));
    case "integer": return { 1: () => view.getInt8(0), 2: () => view.getInt16(0), 4: () => view.getInt32(0), 8: () => view.getBigInt64(0) }[bytes.length]?.().toString() ?? wrong("1, 2, 4 or 8");
    case "decimal": return { 4: () => view.getFloat32(0), 8: () => view.getFloat64(0) }[bytes.length]?.().toString() ?? wrong("4 or 8");
    default: return new TextDecoder().decode(bytes);
  }
}

const FORMATS = [["", "As guessed"], ["json", "JSON"], ["text", "Text"], ["integer", "Integer"], ["decimal", "Floating point"], ["hex", "Bytes"]];

export function recordPanel(page, name, closed) {
  const state = { record: null, why: null, formats: {}, form: null, letters: null };
  const set = (changes) => {
    Object.assign(state, changes);
    page.update();
  };
  async function open(partition, offset) {
    set({ record: null, why: null, formats: {} });
    try {
      set({ record: await get(path("api", "topics", name, "records", partition, offset), {}, page.signal) });
    } catch (error) {
      if (error.name !== "AbortError") set({ why: error.message });
    }
  }
  const close = () => {
    set({ record: null, why: null });
    closed();
  };

  const part = (title, whole, none) => {
    if (!whole) return h("section.part", null, h("h3", null, title), h("p", null, h("em", null, none)));
    const chosen = state.formats[title] ?? "";
    const shown = chosen ? as(chosen, bytesOf(whole.base64)) : whole.format === "binary" && whole.base64 ? hexadecimal(bytesOf(whole.base64)) : ["json", "avro", "protobuf", "json schema"].includes(whole.format) ? coloured(whole.text) : whole.text;
    const choose = (event) => set({ formats: { ...state.formats, [title]: event.target.value } });
    return h("section.part", null,
      h("div.head", null, h("h3", null, title), h("span.quiet", null, `${whole.format}, ${size(whole.bytes)}`),
        whole.base64 !== undefined && h("select", { "aria-label": `Format of the ${title.toLowerCase()}`, value: chosen, onchange: choose }, FORMATS.map(([key, one]) => h("option", { value: key }, one))),
        h("button.quiet", { type: "button", onclick: () => navigator.clipboard.writeText(whole.text) }, "Copy")),
      h("pre", { tabindex: 0, "aria-label": title }, shown),
      whole.is_cut && h("p.quiet", null, "The beginning is shown: the whole is in the download."));
  };
  const headers = (all) => h("section.part", null, h("h3", null, all.length ? plural(all.length, "header") : "No headers"),
    all.length > 0 && h("dl.headers", null, all.map(({ name: key, value }) => h("div", null, h("dt", null, key), h("dd", null, value ? value.text || h("em", null, "empty") : h("em", null, "null"))))));
  const letter = (dead) => h("section.letter", null,
    h("p", null, `${dead.by} gave this record up. It came from `, h("a", { href: path("topics", dead.topic) }, dead.topic), dead.partition === null ? "" : `, partition ${dead.partition}`, dead.offset === null ? "" : `, offset ${dead.offset}`, "."),
    dead.reason && h("p.quiet", null, dead.reason),
    !page.session?.read_only && h("button", { type: "button", onclick: () => redrive([`${state.record.partition}:${state.record.offset}`]) }, "Send it back"));

  const details = () => {
    const { record } = state;
    if (!record) return h("aside.record", { "aria-label": "Record" }, h("div.head", null, h("h2", null, "Record"), h("button.quiet", { type: "button", onclick: close }, "Close")), h("p", { class: state.why ? "bad" : "quiet" }, state.why ?? "Reading …"));
    return h("aside.record", { "aria-label": "Record" },
      h("div.head", null, h("h2", null, `Partition ${record.partition}, offset ${count(record.offset)}`),
        h("button.quiet", { type: "button", onclick: close }, "Close")),
      h("div.head", null, h("span.quiet", { title: iso(record.timestamp) }, `${time(record.timestamp)} · ${size(record.bytes)}`),
        !page.session?.read_only && !record.has_hidden && h("button", { type: "button", onclick: () => write(record) }, "Edit and send"),
        !page.session?.read_only && !record.has_hidden && record.key && record.value && h("button.quiet", { type: "button", title: "Sends a deletion: compaction then drops the key", onclick: () => write(record, true) }, "Delete its key")),
      record.kind && h("p.quiet", null, record.kind),
      record.dead_letter && letter(record.dead_letter),
      part("Key", record.key, "No key"), part("Value", record.value, "No value: a deletion"), headers(record.headers));
  };

  // A text can be edited where it is the bytes themselves. What is not changed is taken from the original.
  // What a schema wrote is edited as JSON, and written by that schema again.
  const isEditable = (whole) => !whole || (whole.base64 !== undefined && !whole.is_cut && (whole.edit || ["json", "text"].includes(whole.format)));
  const indented = (text) => pretty(text).map((part) => (Array.isArray(part) ? part[1] : part)).join("");
  function write(like, deletes = false) {
    const field = (whole) => {
      const edited = whole?.edit && whole.format !== "json schema" ? indented(whole.edit.text) : whole?.edit?.text ?? whole?.text;
      const text = whole && isEditable(whole) ? edited : "";
      return { text, before: text, isNull: like ? !whole : false, keeps: !isEditable(whole), format: whole?.format, edit: whole?.edit };
    };
    set({ form: { like, topic: name, key: { ...field(like?.key), isNull: !like?.key }, value: { ...field(like?.value), isNull: deletes || Boolean(like && !like.value) }, headers: (like?.headers ?? []).map((one) => ({ name: one.name, value: one.value, text: one.value?.text ?? "", isNull: !one.value })), why: null, done: null } });
  }
  async function send(event) {
    event.preventDefault();
    const { form } = state;
    const fields = new FormData(event.target);
    const body = {};
    if (form.like) body.like = { topic: name, partition: form.like.partition, offset: form.like.offset };
    for (const part of ["key", "value"]) {
      const { isNull, text, before, keeps, edit } = form[part];
      const original = form.like?.[part] ?? null;
      const isSame = form.like && (keeps || (isNull ? !original : original && text === before));
      if (!isSame) body[part] = isNull ? null : edit ? { json: text } : { text };
    }
    body.headers = form.headers.map(({ name: key, value, text, isNull }) => ({ name: key, value: isNull ? null : value && text === value.text ? { base64: value.base64 } : { text } }));
    if (fields.get("partition") !== "") body.partition = Number(fields.get("partition"));
    try {
      const written = await post(path("api", "topics", fields.get("topic"), "records"), body);
      set({ form: { ...form, why: null, done: `Written: partition ${written.partition}, offset ${count(written.offset)}` } });
    } catch (error) {
      set({ form: { ...form, why: error.message, done: null } });
    }
  }
  const writer = () => {
    const { form } = state;
    const change = (of, field) => (event) => {
      of[field] = event.target.type === "checkbox" ? event.target.checked : event.target.value;
      page.update();
    };
    const input = (title, of, none) => h("fieldset", null, h("legend", null, title),
      of.keeps ? h("p.quiet", null, `The ${of.format} bytes stay as they are.`) : h("textarea", { "aria-label": title, rows: title === "Key" ? 1 : 10, autofocus: title === "Value", disabled: of.isNull, value: of.text, oninput: change(of, "text"), spellcheck: "false" }),
      of.edit && h("p.quiet", null, of.edit.is_whole ? `It is written as ${of.format} again.` : h("span.warn", null, `It has fields that its ${of.format} schema does not know: with an edit they are lost.`)),
      h("label.check", null, h("input", { type: "checkbox", checked: of.isNull, onchange: change(of, "isNull") }), none));
    const drop = (at) => () => {
      form.headers.splice(at, 1);
      page.update();
    };
    const header = (one, at) => h("div.tools", null,
      h("input", { "aria-label": "Name of the header", value: one.name, oninput: change(one, "name") }),
      h("input", { "aria-label": "Value of the header", value: one.text, disabled: one.isNull, oninput: change(one, "text") }),
      h("label.check", null, h("input", { type: "checkbox", checked: one.isNull, onchange: change(one, "isNull") }), "null"),
      h("button.quiet", { type: "button", onclick: drop(at), "aria-label": `Remove the header ${one.name}` }, "Remove"));
    return h("dialog.broad", { "aria-labelledby": "write", onclose: () => set({ form: null }) },
      h("form", { onsubmit: send }, h("h2", { id: "write" }, form.like ? "Edit and send" : "Write a record"),
        h("div.tools", null, h("label", null, "Topic", h("input", { name: "topic", required: true, value: name })),
          h("label", null, "Partition", h("input.narrow", { name: "partition", inputmode: "numeric", pattern: "[0-9]*", placeholder: "by key" }))),
        input("Key", form.key, "No key"), input("Value", form.value, "No value: a deletion, which is not the text null"),
        h("fieldset", null, h("legend", null, "Headers"), form.headers.map(header),
          h("button.quiet", { type: "button", onclick: () => { form.headers.push({ name: "", text: "", value: null, isNull: false }); page.update(); } }, "Add a header")),
        h("p.bad", { role: "alert" }, form.why), h("p.fine", { role: "status" }, form.done),
        h("div.buttons", null, h("button.primary", null, "Send"), h("button", { type: "button", onclick: () => set({ form: null }) }, "Close"))));
  };

  async function redrive(places, execute = false) {
    const records = places.map((place) => place.split(":")).map(([partition, offset]) => ({ partition: Number(partition), offset: Number(offset) }));
    try {
      set({ letters: { places, ...(await post(path("api", "topics", name, "redrive"), { records, execute })), execute } });
    } catch (error) {
      set({ letters: { places, records: [], why: error.message } });
    }
  }
  const letters = () => {
    const { places, records, why, execute } = state.letters;
    const ready = records.filter((one) => one.to);
    const row = (one) => h("li", null, `${one.partition}:${one.offset} `, one.to ? `to ${one.to.topic}${one.to.partition === null ? "" : `, partition ${one.to.partition}`}${one.to.offset === null ? "" : `, offset ${one.to.offset}`}` : h("span.bad", null, `stays: ${one.why_not}`));
    return h("dialog", { "aria-labelledby": "letters", onclose: () => set({ letters: null }) },
      h("h2", { id: "letters" }, execute ? `${plural(ready.length, "record")} sent back` : `Send ${plural(ready.length, "record")} back?`),
      h("p.quiet", null, "Each goes where its headers say, without the headers of its failure. The dead letters stay."),
      h("ul.plain", { tabindex: 0, "aria-label": "Records" }, records.map(row)), h("p.bad", { role: "alert" }, why),
      h("div.buttons", null, !execute && ready.length > 0 && h("button.primary", { type: "button", onclick: () => redrive(places, true) }, "Send back"),
        h("button", { type: "button", onclick: () => set({ letters: null }) }, "Close")));
  };

  const isOpen = () => Boolean(state.record || state.why);
  const view = () => [(isOpen() || page.query.get("open")) && details(), state.form && writer(), state.letters && letters()];
  return { open, write, redrive, isOpen, view };
}
