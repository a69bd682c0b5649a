// Who may do what, and by which rule.

import { get } from "./ask.js";
import { h, table } from "./dom.js";
import { plural, time } from "./words.js";

/** All who are known: by a password that the cluster keeps, or by a rule. */
function people({ users, acls }) {
  const all = new Map();
  const person = (name) => all.get(name) ?? all.set(name, { name, mechanisms: [], rules: 0 }).get(name);
  for (const { name, mechanisms } of users.why_not ? [] : users) person(`User:${name}`).mechanisms = mechanisms;
  for (const { principal } of acls.why_not ? [] : acls) person(principal).rules += 1;
  return [...all.values()];
}

export function access(page) {
  const state = { found: null, people: [], text: "", verdict: null, why: null, told: null, about: "" };
  const read = async () => {
    if (state.found?.has_audit) state.told = (await get("/api/access/audit", { text: state.about }, page.signal)).lines;
  };
  page.every(15000, async () => {
    state.found = await get("/api/access", {}, page.signal);
    state.people = people(state.found);
  });
  page.every(5000, read);
  const users = table(page, {
    label: "Users",
    id: (user) => user.name,
    columns: [
      { name: "User", by: (user) => user.name, of: (user) => user.name },
      { name: "Logs in by", by: (user) => user.mechanisms.join(), of: (user) => user.mechanisms.join(", ") || h("span.quiet", null, "a certificate, a token, or a password that a broker's file has") },
      { name: "Rules", kind: "number", by: (user) => user.rules, of: (user) => user.rules },
    ],
  });
  const log = table(page, {
    label: "Audit log",
    id: (line) => JSON.stringify(line),
    by: 0,
    down: true,
    empty: "No line is like this.",
    columns: [
      { name: "When", width: "12rem", by: (line) => line.timestamp, of: (line) => time(line.timestamp, false) },
      { name: "Who", by: (line) => line.principal, of: (line) => [line.principal, h("span.quiet", null, ` from ${line.host}`)] },
      { name: "Did", by: (line) => line.api, of: (line) => [line.allowed === false && h("span.tag.bad", null, "refused"), ` ${line.api ?? ""}`, line.repeats && h("span.quiet", null, ` ${line.repeats} times`)] },
      { name: "To", by: (line) => line.resource, of: (line) => `${line.operation ?? ""} ${line.resource ?? ""}` },
    ],
  });
  const list = table(page, {
    label: "Rules",
    id: (acl) => Object.values(acl).join(" "),
    empty: "No rule is like this.",
    columns: [
      { name: "Who", by: (acl) => acl.principal, of: (acl) => [acl.principal, acl.host !== "*" && h("span.quiet", null, ` from ${acl.host}`)] },
      { name: "May", width: "6rem", by: (acl) => acl.permission, of: (acl) => (/deny/i.test(acl.permission) ? h("span.tag.bad", null, "may not") : "may") },
      { name: "Do", by: (acl) => acl.operation, of: (acl) => acl.operation },
      { name: "To", by: (acl) => acl.name, of: (acl) => `${acl.type} ${acl.name}${/prefix/i.test(acl.pattern) ? "…" : ""}` },
    ],
  });
  async function ask(event) {
    event.preventDefault();
    try {
      Object.assign(state, { verdict: await get("/api/access/why", Object.fromEntries(new FormData(event.target))), why: null });
    } catch (error) {
      Object.assign(state, { verdict: null, why: error.message });
    }
    page.update();
  }
  const choice = (label, name, options, value) => h("label", null, label, h("select", { name, value }, options.map((one) => h("option", { value: one }, one))));
  const question = ({ operations, types }) => h("form.tools", { onsubmit: ask },
    h("label", null, "May", h("input", { name: "principal", required: true, placeholder: "alice" })),
    choice("do", "operation", operations, operations.find((one) => /^read$/i.test(one))),
    choice("to", "type", types, types.find((one) => /^topic$/i.test(one))),
    h("label", null, "named", h("input", { name: "name", placeholder: "rides" })),
    h("button.primary", null, "Ask"));
  const answer = () => state.verdict && h("p", { role: "status", class: state.verdict.is_allowed ? "fine" : "bad" },
    `${state.verdict.principal} ${state.verdict.is_allowed ? "may" : "may not"} ${state.verdict.operation} ${state.verdict.resource}: ${state.verdict.because}.`,
    !state.verdict.knows_super_users && " This broker does not tell its super.users: one of them may do everything.");
  const type = (event) => {
    state.text = event.target.value.toLowerCase();
    page.update();
  };
  const look = async (event) => {
    state.about = event.target.value;
    await page.attempt(read);
  };
  const view = () => {
    const { found } = state;
    if (!found) return [h("h1", null, "Access"), h("p.quiet", null, page.trouble ? "Nothing is known yet." : "Asking the cluster …")];
    const { acls, quotas } = found;
    const rows = acls.why_not ? [] : acls.filter((acl) => Object.values(acl).join(" ").toLowerCase().includes(state.text));
    return [
      h("div.head", null, h("h1", null, "Access"), h("span.quiet", null, acls.why_not ? "" : plural(acls.length, "rule"))),
      acls.why_not ? h("p.quiet", null, `The rules are not shown: ${acls.why_not}.`) : [
        question(found), answer(), state.why && h("p.bad", { role: "alert" }, state.why),
        h("h2", null, "Rules"),
        h("div.tools", null, h("input", { type: "search", "aria-label": "Filter rules", placeholder: "Filter by user, topic or right", oninput: type })),
        list.view(rows)],
      state.people.length > 0 && [h("h2", null, "Users"), users.view(state.people)],
      state.told && [
        h("h2", null, "Audit log"),
        h("div.tools", null, h("input", { type: "search", "aria-label": "Filter the audit log", placeholder: "Filter by user, topic or anything else", oninput: look })),
        log.view(state.told)],
      h("h2", null, "Quotas"),
      quotas.why_not ? h("p.quiet", null, `Not shown: ${quotas.why_not}.`)
        : quotas.length === 0 ? h("p.quiet", null, "No client has one.")
          : h("ul.plain", null, quotas.map((one) => h("li", null, one.of.map(([kind, name]) => `${kind} ${name ?? "of all others"}`).join(", "), ": ", Object.entries(one.values).map(([key, value]) => `${key} ${value}`).join(", ")))),
    ];
  };
  return { title: "Access", view };
}
