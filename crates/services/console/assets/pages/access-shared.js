// Helpers that the tabs of the Security section share.

import { h } from "../lib/dom.js";
import { badge, button, callout, card, emptyState, searchBox, simpleTable } from "../lib/ui.js";

/** Returns a list from `/api/access`, or no items if the list is unavailable. */
export const itemsOf = (list) => (Array.isArray(list) ? list : []);

/** Explains why a list is unavailable. Returns null if it is available. */
export function unavailable(list, name, operation) {
  if (Array.isArray(list)) return null;
  if (list.is_disabled) {
    const text = ["Every client can do everything. To use ACLs, set ", h("code", null, "authorizer.class.name"), " on all nodes."];
    return card({}, emptyState({ icon: "Shield", title: "Authorization is disabled", text }));
  }
  if (list.is_denied) return denied(name, operation);
  return card({}, emptyState({ icon: "CircleAlert", title: `Cannot load ${name}`, text: list.error_message }));
}

export function denied(name, operation) {
  const text = `Ask an administrator for ${operation} on the cluster.`;
  return card({}, emptyState({ icon: "Lock", title: `You are not allowed to view ${name}`, text }));
}

/** Renders a search field that keeps its text in the URL parameter `name`. */
export function urlSearchBox(page, label, name = "filter") {
  return searchBox(label, { value: page.query.get(name) ?? "", oninput: (event) => setParameter(page, name, event.target.value) });
}

export function setParameter(page, name, value) {
  page.setQuery({ ...Object.fromEntries(page.query), [name]: value }, { replace: true });
  page.update();
}

export const matchesFilter = (page, text) => text.toLowerCase().includes((page.query.get("filter") ?? "").toLowerCase());

export const rowButton = (label, icon, onclick, kind) => button(label, { icon, kind, iconOnly: true, small: true, onclick });

/** Returns a table column with a row's buttons. */
export function actionsColumn(render) {
  return { name: "Actions", kind: "row-actions", width: "7rem", render };
}

export const toPrincipal = (text) => (text.includes(":") ? text : `User:${text}`);

/** Turns a name such as DESCRIBE_CONFIGS into "Describe configs". */
export const sentenceCase = (name) => name[0] + name.slice(1).toLowerCase().replaceAll("_", " ").replace(/ id$/, " ID");

const isWildcard = (acl) => acl.pattern === "LITERAL" && acl.name === "*";

export function describeResource(acl) {
  const type = sentenceCase(acl.type).replace(/^./, (letter) => letter.toLowerCase());
  if (acl.type === "CLUSTER") return "the cluster";
  if (isWildcard(acl)) return `all ${type}s`;
  return acl.pattern === "PREFIXED" ? `${type}s that start with "${acl.name}"` : `${type} "${acl.name}"`;
}

export function resourceCell(acl) {
  const name = acl.type !== "CLUSTER" && h("span", { title: acl.name }, acl.name);
  const pattern = acl.pattern === "PREFIXED" ? badge("prefix") : isWildcard(acl) && badge("all");
  return [h("span.muted", null, `${sentenceCase(acl.type)} `), name, pattern];
}

export const permissionBadge = (acl) => badge(sentenceCase(acl.permission), acl.permission === "DENY" ? "bad" : "good");

export const aclKey = (acl) => JSON.stringify([acl.principal, acl.host, acl.permission, acl.operation, acl.type, acl.pattern, acl.name]);

/** Renders ACLs in a dialog. */
export function aclSummary(label, acls) {
  const columns = [
    { name: "Principal", render: (acl) => [acl.principal, acl.host !== "*" && h("span.muted", null, ` from ${acl.host}`)] },
    { name: "Operation", render: (acl) => [permissionBadge(acl), ` ${sentenceCase(acl.operation)}`] },
    { name: "Resource", render: resourceCell },
  ];
  return acls.length > 0 && [h("h3", null, label), simpleTable({ label, columns, rows: acls })];
}

/** Returns whether every resource that matches `inner` also matches `outer`. */
function covers(outer, inner) {
  if (outer.type !== inner.type) return false;
  if (isWildcard(outer)) return true;
  if (outer.pattern === "PREFIXED") return !isWildcard(inner) && inner.name.startsWith(outer.name);
  return inner.pattern === "LITERAL" && inner.name === outer.name;
}

/** Warns about resources that get their first ACL or lose their last one, if that changes who can access them. */
export function defaultAccessWarnings(data, add, remove) {
  if (data.allow_everyone_if_no_acl === false) return [];
  const before = itemsOf(data.acls);
  const removed = new Set(remove.map(aclKey));
  const after = [...before.filter((acl) => !removed.has(aclKey(acl))), ...add];
  const uncovered = (changed, acls) => [...new Set(changed.filter((one) => !acls.some((acl) => covers(acl, one))).map(describeResource))];
  const condition = `${data.allow_everyone_if_no_acl ? "Because" : "If"} the brokers set allow.everyone.if.no.acl.found,`;
  const [first, last] = [uncovered(add, before), uncovered(remove, after)];
  return [
    first.length > 0 && callout("warn", `This adds the first ACL for ${first.join(", ")}. ${condition} all users have access until now. `,
      "Users without a matching ACL will lose it."),
    last.length > 0 && callout("warn", `This removes the last ACL for ${last.join(", ")}. ${condition} all users will have full access `,
      "wherever no other ACL applies."),
  ];
}
