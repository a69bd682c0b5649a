// Dialogs that create, edit and delete ACLs.

import { post } from "../lib/api.js";
import { openDialog } from "../lib/dialog.js";
import { h } from "../lib/dom.js";
import { plural } from "../lib/format.js";
import { callout, checkbox, field, select } from "../lib/ui.js";
import { aclKey, aclSummary, defaultAccessWarnings, describeResource, itemsOf, sentenceCase, toPrincipal } from "./access-shared.js";

const CLUSTER = { type: "CLUSTER", name: "kafka-cluster", pattern: "LITERAL" };
const TYPE_ORDER = ["TOPIC", "GROUP", "TRANSACTIONAL_ID", "CLUSTER", "DELEGATION_TOKEN", "USER"];
const CUSTOM = "custom";

/** Opens the dialog that creates ACLs, or that replaces the ACL `original`. */
export function editAcls(page, data, { original }) {
  const initial = { role: original ? CUSTOM : data.roles[0].name, type: "TOPIC", permission: "ALLOW", host: "*", ...original };
  const changes = (values) => {
    const wanted = aclsFromForm(data, { ...initial, ...values });
    const existing = new Set(data.acls.map(aclKey));
    const add = wanted.filter((acl) => !existing.has(aclKey(acl)));
    const remove = original && !wanted.some((acl) => aclKey(acl) === aclKey(original)) ? [original] : [];
    if (!add.length && !remove.length) throw new Error("Nothing to change: these ACLs already exist.");
    return { add, remove };
  };
  openDialog(page, {
    title: original ? "Edit ACL" : "Create ACL",
    action: original ? "Save" : "Create",
    wide: true,
    fields: (values) => formFields(data, initial, { ...initial, ...values }, original),
    review: async (values) => {
      const planned = changes(values);
      const { warnings = [] } = await post("/api/access/acls", { ...planned, validate_only: true });
      const doubts = [...warnings.map((text) => `${text}.`), unknownUserWarning(data, planned.add)];
      return [doubts.map((text) => text && callout("warn", text)), effect(page, data, planned)];
    },
    submit: async (values) => {
      const { added } = await post("/api/access/acls", changes(values));
      return original ? "Saved the ACL." : `Created ${plural(added, "ACL")}.`;
    },
  });
}

export function deleteAcl(page, data, acl) {
  const operation = acl.operation === "ALL" ? "all operations" : acl.operation;
  const outcome = acl.permission === "ALLOW"
    ? `${acl.principal} loses ${operation} on ${describeResource(acl)}, unless another ACL allows it. This affects running clients immediately.`
    : `${acl.principal} is no longer denied ${operation} on ${describeResource(acl)} by this ACL.`;
  openDialog(page, {
    title: "Delete ACL",
    action: "Delete",
    danger: true,
    wide: true,
    review: () => [outcome, effect(page, data, { add: [], remove: [acl] })],
    submit: async () => {
      const { removed } = await post("/api/access/acls", { remove: [acl] });
      return removed ? "Deleted the ACL." : "The ACL had already been deleted.";
    },
  });
}

/** Warns if the user of new ACLs is neither a SCRAM user nor in another ACL, although the cluster has SCRAM users. */
function unknownUserWarning(data, [acl]) {
  const users = itemsOf(data.users).map(({ name }) => `User:${name}`);
  const known = ["User:*", "User:ANONYMOUS", ...users, ...data.acls.map(({ principal }) => principal)];
  if (!acl || !users.length || known.includes(acl.principal)) return null;
  return `${acl.principal} has no SCRAM password and no other ACL. Check the spelling.`;
}

function effect(page, data, { add, remove }) {
  const isOwn = (acl) => [page.session.user, "User:*"].includes(acl.principal);
  const losses = [...add.filter((acl) => acl.permission === "DENY"), ...remove.filter((acl) => acl.permission === "ALLOW")];
  return [
    aclSummary("ACLs to create", add),
    aclSummary("ACLs to delete", remove),
    defaultAccessWarnings(data, add, remove),
    losses.some(isOwn) && callout("warn", "This change can reduce your own access, unless you are a super user."),
  ];
}

function formFields(data, initial, current, original) {
  const roles = data.roles.map(({ name, description }) => [name, `${sentenceCase(name.toUpperCase())}: ${description}`]);
  const role = data.roles.find(({ name }) => name === current.role);
  return [
    h("div.field-row", null,
      field("Principal", h("input", { name: "principal", value: initial.principal, required: true, autofocus: true, list: "users" }),
        "A user name, or * for all users"),
      field("Host", h("input", { name: "host", value: initial.host, required: true }), "IP address, CIDR range, or *"),
      field("Permission", select([["ALLOW", "Allow"], ["DENY", "Deny"]], { name: "permission", value: initial.permission }))),
    h("datalist", { id: "users" }, itemsOf(data.users).map(({ name }) => h("option", null, name))),
    !original && field("Role", select([...roles, [CUSTOM, "Custom: choose the operations"]], { name: "role", value: initial.role })),
    role ? roleFields(role) : customFields(data, initial, current.type),
  ];
}

/** Renders the name and pattern of a resource. The names of the controls end with `suffix`. */
function resourceFields(label, suffix, initial, hint) {
  return [
    field(label, h("input", { name: `name${suffix}`, value: initial.name, autocomplete: "off", placeholder: "Name, prefix*, or * for all" }), hint),
    field(`${label} match`, select([["LITERAL", "Exact name"], ["PREFIXED", "Prefix"]], { name: `pattern${suffix}`, value: initial.pattern })),
  ];
}

function roleFields(role) {
  const row = (type) => {
    const operations = role.operations[type].map(sentenceCase).join(", ");
    return h("div.field-row", { "data-key": type }, type === "CLUSTER"
      ? checkbox(`Cluster: ${operations}`, { name: "name-CLUSTER" })
      : resourceFields(sentenceCase(type), `-${type}`, {}, `Operations: ${operations}. Leave empty to skip.`));
  };
  return TYPE_ORDER.filter((type) => role.operations[type]).map(row);
}

function customFields(data, initial, type) {
  const option = (operation) => h("span", { "data-key": operation },
    checkbox(sentenceCase(operation), { name: `operation-${operation}`, checked: operation === initial.operation }));
  return [
    h("div.field-row", { "data-key": "resource" },
      field("Resource type", select(TYPE_ORDER.map((name) => [name, sentenceCase(name)]), { name: "type", value: initial.type })),
      type !== "CLUSTER" && resourceFields("Resource", "", initial.type === "CLUSTER" ? {} : initial)),
    h("fieldset", { "data-key": "operations" }, h("legend", null, "Operations"),
      h("div.choices", null, ["ALL", ...data.operations[type]].map(option))),
  ];
}

/** Reads a name that ends in * as a prefix, as the CLI does, and * alone as all resources. */
function withoutStar(resource) {
  if (resource.name === "*") return { ...resource, pattern: "LITERAL" };
  if (!resource.name.endsWith("*")) return resource;
  return { ...resource, name: resource.name.slice(0, -1), pattern: "PREFIXED" };
}

/** Returns the ACLs that the form describes. Throws if there are none. */
function aclsFromForm(data, values) {
  const user = values.principal.trim();
  // A user's name can contain a colon, and then looks like a principal.
  const principal = itemsOf(data.users).some(({ name }) => name === user) ? `User:${user}` : toPrincipal(user);
  const common = { principal, host: values.host.trim(), permission: values.permission };
  const aclsOn = (type, suffix, operations) => {
    const resource = type === "CLUSTER" ? CLUSTER : { type, name: values[`name${suffix}`].trim(), pattern: values[`pattern${suffix}`] };
    if (!resource.name) throw new Error("Enter the name of the resource, or * for all.");
    return operations.map((operation) => ({ ...common, ...withoutStar(resource), operation }));
  };
  const role = data.roles.find(({ name }) => name === values.role);
  const acls = role
    ? TYPE_ORDER.filter((type) => values[`name-${type}`]).flatMap((type) => aclsOn(type, `-${type}`, role.operations[type]))
    : aclsOn(values.type, "", ["ALL", ...data.operations[values.type]].filter((operation) => values[`operation-${operation}`]));
  if (!acls.length) throw new Error(role ? "Enter at least one resource." : "Select at least one operation.");
  return acls;
}
