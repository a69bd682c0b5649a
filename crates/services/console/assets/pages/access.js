// Security section: tabs for users, ACLs, the permission check, quotas and the audit log.

import { get } from "../lib/api.js";
import { loading, pageHeader, tabs } from "../lib/ui.js";
import { aclsTab, checkTab } from "./access-acls.js";
import { auditTab } from "./access-audit.js";
import { quotasTab } from "./access-quotas.js";
import { usersTab } from "./access-users.js";

/** `create(page)` returns `{view, action?}`, whose functions take the response of `/api/access`. */
const TABS = [
  { path: "", label: "Users", create: usersTab },
  { path: "acls", label: "ACLs", create: aclsTab, count: (data) => data.acls.length },
  { path: "check", label: "Check access", create: checkTab },
  { path: "quotas", label: "Quotas", create: quotasTab, count: (data) => data.quotas.length },
  { path: "audit", label: "Audit log", create: auditTab },
];

export function access(page) {
  const current = TABS.find((tab) => tab.path === page.parts[1]) ?? TABS[0];
  const content = current.create(page);
  let data = null;
  page.every(15_000, async () => {
    data = await get("/api/access", {}, page.signal);
  });
  const link = (tab) => ({
    label: tab.label,
    href: tab.path ? `/access/${tab.path}` : "/access",
    current: tab === current,
    count: data && tab.count?.(data),
  });
  const view = () => [
    pageHeader({ title: "Security", subtitle: "Users, permissions, quotas and the audit log", actions: data && content.action?.(data) }),
    tabs("Security", TABS.map(link)),
    data ? content.view(data) : loading(page),
  ];
  return { title: `${current.label} · Security`, view };
}
