// The ACLs tab, and the tab that explains why an operation is allowed or denied.

import { get } from "../lib/api.js";
import { h, table } from "../lib/dom.js";
import { plural } from "../lib/format.js";
import { button, callout, card, emptyState, field, select } from "../lib/ui.js";
import { deleteAcl, editAcls } from "./access-acl-dialogs.js";
import {
  aclKey, actionsColumn, matchesFilter, permissionBadge, resourceCell, rowButton, sentenceCase, setParameter, unavailable, urlSearchBox,
} from "./access-shared.js";

const COLUMNS = [
  // The permission is first, so that it is on the screen of a phone.
  { name: "Permission", width: "7.5rem", sortBy: (acl) => acl.permission, render: permissionBadge },
  { name: "Principal", sortBy: (acl) => acl.principal, render: (acl) => h("span", { title: acl.principal }, acl.principal) },
  { name: "Resource", sortBy: (acl) => `${acl.type} ${acl.name}`, render: resourceCell },
  { name: "Operation", sortBy: (acl) => acl.operation, render: (acl) => sentenceCase(acl.operation) },
  { name: "Host", width: "10rem", sortBy: (acl) => acl.host, render: (acl) => (acl.host === "*" ? h("span.muted", null, "any") : acl.host) },
];

const typeOptions = (data) => Object.keys(data.operations).sort().map((type) => [type, sentenceCase(type)]);

export function aclsTab(page) {
  let latest = null;
  const canChange = (data) => !page.session.read_only && data.can_alter && Array.isArray(data.acls);
  const buttons = (acl) => canChange(latest) && [
    rowButton("Edit ACL", "Pencil", () => editAcls(page, latest, { original: acl })),
    rowButton("Delete ACL", "Trash2", () => deleteAcl(page, latest, acl), "danger"),
  ];
  const columns = [...COLUMNS, actionsColumn(buttons)];
  const list = table(page, { label: "ACLs", id: aclKey, columns, sortColumn: 1, empty: "No ACLs match the filters." });
  const action = (data) => canChange(data) && button("Create ACL", { kind: "primary", icon: "Plus", onclick: () => editAcls(page, data, {}) });
  const filter = (name, label, options) => select([["", label], ...options],
    { "aria-label": `Filter by ${name}`, value: page.query.get(name) ?? "", onchange: (event) => setParameter(page, name, event.target.value) });
  const isSelected = (acl) => ["principal", "type", "permission"].every((name) => [null, acl[name]].includes(page.query.get(name)))
    && matchesFilter(page, `${Object.values(acl).join(" ")} ${sentenceCase(acl.operation)}`);
  const view = (data) => {
    latest = data;
    if (!Array.isArray(data.acls)) return unavailable(data.acls, "ACLs", "DESCRIBE");
    if (!data.acls.length) return card({}, emptyState({ icon: "Shield", title: "No ACLs", text: defaultAccess(data) }));
    const rows = data.acls.filter(isSelected);
    const principals = new Set([...data.acls.map((acl) => acl.principal), ...page.query.getAll("principal")]);
    return [
      h("div.tools", null, urlSearchBox(page, "Filter ACLs"),
        filter("principal", "All principals", [...principals].sort()),
        filter("type", "All resource types", typeOptions(data)),
        filter("permission", "Allow and deny", [["ALLOW", "Allow"], ["DENY", "Deny"]]),
        h("span.end.muted", null, plural(rows.length, "ACL"))),
      h("div.wide-table", null, list.view(rows)),
      h("p.muted", null, `Deny overrides allow. ${defaultAccess(data)}`),
    ];
  };
  return { action, view };
}

function defaultAccess(data) {
  if (data.allow_everyone_if_no_acl === null) return "The broker config allow.everyone.if.no.acl.found decides who can use a resource without ACLs.";
  return `${data.allow_everyone_if_no_acl ? "All users" : "Only super users"} can use a resource without ACLs.`;
}

export function checkTab(page) {
  const state = { type: "TOPIC", result: null, errorMessage: null };
  async function check(event) {
    event.preventDefault();
    try {
      Object.assign(state, { result: await get("/api/access/why", Object.fromEntries(new FormData(event.target))), errorMessage: null });
    } catch (error) {
      Object.assign(state, { result: null, errorMessage: error.message });
    }
    page.update();
  }
  const setType = (event) => {
    state.type = event.target.value;
    page.update();
  };
  const form = (data) => h("form.fields", { onsubmit: check },
    h("div.field-row", null,
      field("Principal", h("input", { name: "principal", required: true, placeholder: "alice" })),
      field("Resource type", select(typeOptions(data), { name: "type", value: state.type, onchange: setType })),
      field("Resource name", h("input", { name: "name", required: true, disabled: state.type === "CLUSTER" })),
      field("Operation", select(data.operations[state.type].map((name) => [name, sentenceCase(name)]),
        { name: "operation", "data-key": state.type })),
      field("Client IP address", h("input", { name: "host", placeholder: "127.0.0.1" }))),
    h("div.actions", null, button("Check", { kind: "primary", icon: "Check", type: "submit" })));
  const view = (data) => unavailable(data.acls, "ACLs", "DESCRIBE") ?? card(
    { title: "Check a user's access", subtitle: "Evaluates the cluster's ACLs as a broker does, and shows the rule that decides." },
    form(data),
    h("div", { role: "status" }, state.result && explanation(state.result, data)),
    state.errorMessage && callout("bad", state.errorMessage));
  return { view };
}

function explanation(result, data) {
  return callout(result.is_allowed ? "good" : "warn",
    h("strong", null, `${result.principal} ${result.is_allowed ? "is allowed to" : "is not allowed to"} ${result.operation} ${result.resource}`),
    h("p", null, `Reason: ${result.reason}`),
    !result.knows_super_users && h("p", null, "The broker does not report super.users. Super users are allowed all operations."),
    data.allow_everyone_if_no_acl === null && h("p", null, "The broker does not report allow.everyone.if.no.acl.found, so false is assumed."));
}
