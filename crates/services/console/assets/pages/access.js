// Access page: ACLs, a permission check, users, the audit log and quotas.

import { get } from "../lib/api.js";
import { h, table } from "../lib/dom.js";
import { plural, time } from "../lib/format.js";

/** Returns all principals that have SCRAM credentials or appear in an ACL. */
function principals({ users, acls }) {
  const all = new Map();
  const entryFor = (name) => all.get(name) ?? all.set(name, { name, mechanisms: [], aclCount: 0 }).get(name);
  for (const { name, mechanisms } of users.error_message ? [] : users) entryFor(`User:${name}`).mechanisms = mechanisms;
  for (const { principal } of acls.error_message ? [] : acls) entryFor(principal).aclCount += 1;
  return [...all.values()];
}

export function access(page) {
  const state = { data: null, principals: [], text: "", result: null, errorMessage: null, auditEntries: null, auditFilter: "" };
  const loadAuditLog = async () => {
    if (state.data?.has_audit) state.auditEntries = (await get("/api/access/audit", { text: state.auditFilter }, page.signal)).lines;
  };
  page.every(15000, async () => {
    state.data = await get("/api/access", {}, page.signal);
    state.principals = principals(state.data);
  });
  page.every(5000, loadAuditLog);
  const users = table(page, {
    label: "Users",
    id: (user) => user.name,
    columns: [
      { name: "User", sortBy: (user) => user.name, render: (user) => user.name },
      { name: "Authentication", sortBy: (user) => user.mechanisms.join(), render: (user) => user.mechanisms.join(", ") || h("span.muted", null, "certificate, token, or password in the broker configuration") },
      { name: "ACLs", kind: "number", sortBy: (user) => user.aclCount, render: (user) => user.aclCount },
    ],
  });
  const log = table(page, {
    label: "Audit log",
    id: (line) => JSON.stringify(line),
    sortColumn: 0,
    descending: true,
    empty: "No matching audit log entries.",
    columns: [
      { name: "Time", width: "12rem", sortBy: (line) => line.timestamp, render: (line) => time(line.timestamp, false) },
      { name: "Principal", sortBy: (line) => line.principal, render: (line) => [line.principal, h("span.muted", null, ` from ${line.host}`)] },
      { name: "Request", sortBy: (line) => line.api, render: (line) => [line.allowed === false && h("span.tag.bad", null, "denied"), ` ${line.api ?? ""}`, line.repeats && h("span.muted", null, ` ${line.repeats} times`)] },
      { name: "Resource", sortBy: (line) => line.resource, render: (line) => `${line.operation ?? ""} ${line.resource ?? ""}` },
    ],
  });
  const list = table(page, {
    label: "ACLs",
    id: (acl) => Object.values(acl).join(" "),
    empty: "No matching ACLs.",
    columns: [
      { name: "Principal", sortBy: (acl) => acl.principal, render: (acl) => [acl.principal, acl.host !== "*" && h("span.muted", null, ` from ${acl.host}`)] },
      { name: "Permission", width: "6rem", sortBy: (acl) => acl.permission, render: (acl) => (/deny/i.test(acl.permission) ? h("span.tag.bad", null, "Deny") : "Allow") },
      { name: "Operation", sortBy: (acl) => acl.operation, render: (acl) => acl.operation },
      { name: "Resource", sortBy: (acl) => acl.name, render: (acl) => `${acl.type} ${acl.name}${/prefix/i.test(acl.pattern) ? "…" : ""}` },
    ],
  });
  async function checkPermission(event) {
    event.preventDefault();
    try {
      Object.assign(state, { result: await get("/api/access/why", Object.fromEntries(new FormData(event.target))), errorMessage: null });
    } catch (error) {
      Object.assign(state, { result: null, errorMessage: error.message });
    }
    page.update();
  }
  const select = (label, name, options, value) => h("label", null, label, h("select", { name, value }, options.map((item) => h("option", { value: item }, item))));
  const checkForm = ({ operations, types }) => h("form.tools", { onsubmit: checkPermission },
    h("label", null, "Principal", h("input", { name: "principal", required: true, placeholder: "alice" })),
    select("Operation", "operation", operations, operations.find((item) => /^read$/i.test(item))),
    select("Resource type", "type", types, types.find((item) => /^topic$/i.test(item))),
    h("label", null, "Resource name", h("input", { name: "name", placeholder: "rides" })),
    h("button.primary", null, "Check"));
  const checkResult = () => state.result && h("p", { role: "status", class: state.result.is_allowed ? "success" : "bad" },
    `${state.result.principal} ${state.result.is_allowed ? "is allowed to" : "is not allowed to"} ${state.result.operation} ${state.result.resource}: ${state.result.reason}.`,
    !state.result.knows_super_users && " This broker does not expose super.users; super users are allowed all operations.");
  const filterAcls = (event) => {
    state.text = event.target.value.toLowerCase();
    page.update();
  };
  const filterAuditLog = async (event) => {
    state.auditFilter = event.target.value;
    await page.attempt(loadAuditLog);
  };
  const view = () => {
    const { data } = state;
    if (!data) return [h("h1", null, "Access"), h("p.muted", null, page.errorMessage ? "No data available." : "Loading …")];
    const { acls, quotas } = data;
    const rows = acls.error_message ? [] : acls.filter((acl) => Object.values(acl).join(" ").toLowerCase().includes(state.text));
    return [
      h("div.head", null, h("h1", null, "Access"), h("span.muted", null, acls.error_message ? "" : plural(acls.length, "ACL"))),
      acls.error_message ? h("p.muted", null, `ACLs are unavailable: ${acls.error_message}.`) : [
        checkForm(data), checkResult(), state.errorMessage && h("p.bad", { role: "alert" }, state.errorMessage),
        h("h2", null, "ACLs"),
        h("div.tools", null, h("input", { type: "search", "aria-label": "Filter ACLs", placeholder: "Filter by principal, resource or operation", oninput: filterAcls })),
        list.view(rows)],
      state.principals.length > 0 && [h("h2", null, "Users"), users.view(state.principals)],
      state.auditEntries && [
        h("h2", null, "Audit log"),
        h("div.tools", null, h("input", { type: "search", "aria-label": "Filter the audit log", placeholder: "Filter by principal, resource or any text", oninput: filterAuditLog })),
        log.view(state.auditEntries)],
      h("h2", null, "Quotas"),
      quotas.error_message ? h("p.muted", null, `Unavailable: ${quotas.error_message}.`)
        : quotas.length === 0 ? h("p.muted", null, "No quotas are configured.")
          : h("ul.plain", null, quotas.map((item) => h("li", null, item.entity.map(([kind, name]) => `${kind} ${name ?? "(default)"}`).join(", "), ": ", Object.entries(item.values).map(([key, value]) => `${key} ${value}`).join(", ")))),
    ];
  };
  return { title: "Access", view };
}
