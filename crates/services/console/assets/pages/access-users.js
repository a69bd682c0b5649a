// The Users tab: SCRAM users, and the other principals that ACLs or quotas name.

import { buildUrl, path, post, remove } from "../lib/api.js";
import { openDialog } from "../lib/dialog.js";
import { h, table } from "../lib/dom.js";
import { plural } from "../lib/format.js";
import { badge, button, callout, card, checkbox, emptyState, field, select } from "../lib/ui.js";
import { quotaSummary } from "./access-quotas.js";
import { aclSummary, actionsColumn, defaultAccessWarnings, itemsOf, matchesFilter, rowButton, unavailable, urlSearchBox } from "./access-shared.js";

const MECHANISMS = ["SCRAM-SHA-256", "SCRAM-SHA-512"];

function allUsers(data) {
  const users = new Map();
  const entry = (principal) => {
    if (!users.has(principal)) users.set(principal, { principal, name: principal.replace(/^User:/, ""), mechanisms: [], acls: [], quotas: [] });
    return users.get(principal);
  };
  for (const { name, mechanisms } of data.users) entry(`User:${name}`).mechanisms = mechanisms.toSorted();
  for (const acl of itemsOf(data.acls)) entry(acl.principal).acls.push(acl);
  // `*` means all users in an ACL, but not in a quota.
  const userQuotas = itemsOf(data.quotas).filter(({ entity }) => entity.user && entity.user !== "*");
  for (const quota of userQuotas) entry(`User:${quota.entity.user}`).quotas.push(quota);
  return [...users.values()];
}

function authentication(user) {
  if (user.mechanisms.length) return user.mechanisms.map((mechanism) => badge(mechanism, "info"));
  return h("span.muted", null, user.name === "*" ? "All users" : "No SCRAM password");
}

export function usersTab(page) {
  let latest = null;
  const canChange = (data) => !page.session.read_only && data.can_alter && Array.isArray(data.users);
  const countLink = (items, href) => (items.length ? h("a", { href }, items.length) : h("span.muted", null, "–"));
  const buttons = (user) => canChange(latest) && user.mechanisms.length > 0 && [
    rowButton("Change password", "KeyRound", () => setPassword(page, user)),
    rowButton("Delete user", "Trash2", () => deleteUser(page, latest, user), "danger"),
  ];
  const list = table(page, {
    label: "Users",
    id: (user) => user.principal,
    empty: "No users match the filter.",
    columns: [
      {
        name: "User", sortBy: (user) => user.name,
        render: (user) => [h("span", null, user.name), user.principal === page.session.user && badge("you")],
      },
      { name: "Authentication", kind: "wide", sortBy: (user) => user.mechanisms.join(), render: authentication },
      {
        name: "ACLs", kind: "number", width: "5rem", sortBy: (user) => user.acls.length,
        render: (user) => countLink(user.acls, buildUrl("/access/acls", { principal: user.principal })),
      },
      {
        name: "Quotas", kind: "number", width: "5.5rem", sortBy: (user) => user.quotas.length,
        render: (user) => countLink(user.quotas, buildUrl("/access/quotas", { filter: `user ${user.name}` })),
      },
      actionsColumn(buttons),
    ],
  });
  const action = (data) => canChange(data) && button("Create user", { kind: "primary", icon: "Plus", onclick: () => setPassword(page, null) });
  const view = (data) => {
    latest = data;
    if (!Array.isArray(data.users)) return unavailable(data.users, "users", "DESCRIBE");
    const users = allUsers(data);
    const rows = users.filter((user) => matchesFilter(page, user.name));
    const note = "Users who log in with a certificate, Kerberos, OAuth or SASL/PLAIN appear only if they have ACLs or quotas.";
    return [
      !data.accepts_passwords && callout("info", "The listener that this console uses does not accept passwords. ",
        "You can create users now, but they can log in only on a listener with SASL/SCRAM."),
      users.length === 0 ? card({}, emptyState({ icon: "Users", title: "No users", text: note })) : [
        h("div.tools", { "data-key": "tools" }, urlSearchBox(page, "Filter users"), h("span.end.muted", null, plural(rows.length, "user"))),
        list.view(rows),
        h("p.muted", null, note),
      ],
    ];
  };
  return { action, view };
}

/** Opens the dialog that changes the password of `user`, or that creates a user if `user` is null. */
function setPassword(page, user) {
  const mechanisms = [["", user ? `Unchanged (${user.mechanisms.join(", ")})` : "Both"], ...MECHANISMS.map((name) => [name, `Only ${name}`])];
  openDialog(page, {
    title: user ? `Change the password of ${user.name}` : "Create user",
    action: user ? "Change password" : "Create",
    danger: Boolean(user),
    fields: () => [
      user
        ? callout("warn", "New connections and console logins with the old password fail immediately. ",
          "HTTP sessions end within 10 seconds, and open connections are closed after a grace period.",
          user.principal === page.session.user && " This is your own user: log in again afterward.")
        : field("Name", h("input", { name: "user", required: true, autofocus: true, autocomplete: "off" })),
      field("Password", h("input", { name: "password", type: "password", autocomplete: "new-password" }),
        "Leave empty to generate a strong password."),
      field("SCRAM mechanisms", select(mechanisms, { name: "mechanism" }), "PostgreSQL clients need SCRAM-SHA-256."),
      user && checkbox("Close the user's connections now, and remove the user's delegation tokens", { name: "revoke" }),
    ],
    submit: async (values) => {
      const body = { name: values.user?.trim(), password: values.password || null, mechanism: values.mechanism || null, revoke: Boolean(values.revoke) };
      const { name, password, warning } = await post(user ? path("api", "access", "users", user.name) : "/api/access/users", body);
      if (password) showPassword(page, name, password, warning);
      return user ? `Changed the password of ${name}.` : `Created user ${name}.`;
    },
  });
}

function showPassword(page, name, password, warning) {
  const close = () => {
    page.dialog = null;
    page.isPinned = false;
    page.update();
  };
  // A change of your own password ends your session, and the login form must not replace the new password.
  page.isPinned = true;
  const copy = () => navigator.clipboard.writeText(password).then(() => page.toast("Copied the password."));
  page.dialog = () => h("dialog", { "data-key": "password", "aria-labelledby": "dialog-title", onclose: close },
    h("h2", { id: "dialog-title" }, `Password of ${name}`),
    callout("warn", "Store the password now. It cannot be shown again."),
    warning && callout("bad", warning),
    field("Generated password", h("input.data", { value: password, readonly: true, onclick: (event) => event.target.select() })),
    h("div.buttons", null, navigator.clipboard && button("Copy", { icon: "Copy", onclick: copy }),
      button("Done", { kind: "primary", onclick: close })));
}

function deleteUser(page, data, user) {
  const { name, acls, quotas } = user;
  const remains = (kind) => callout("info", `These ${kind} remain, and would apply to a new user ${name}.`);
  const options = [
    acls.length > 0 && ["acls", `Also delete the user's ${plural(acls.length, "ACL")}`],
    quotas.length > 0 && data.can_alter_quotas && ["quotas", "Also delete the user's quotas"],
  ].filter(Boolean);
  openDialog(page, {
    title: `Delete user ${name}`,
    action: "Delete",
    danger: true,
    wide: acls.length > 0,
    confirmName: name,
    fields: options.length ? () => options.map(([key, label]) => checkbox(label, { name: key })) : undefined,
    review: (values) => [
      `${name} can no longer log in with a SCRAM password. The user's connections are closed, and delegation tokens removed.`,
      user.principal === page.session.user && callout("warn", "This is your own user. You may not be able to log in again."),
      aclSummary(values.acls ? "ACLs to delete" : "ACLs to keep", acls),
      values.acls ? defaultAccessWarnings(data, [], acls) : acls.length > 0 && remains("ACLs"),
      quotaSummary(values.quotas ? "Quotas to delete" : "Quotas to keep", quotas),
      !values.quotas && quotas.length > 0 && remains("quotas"),
      !Array.isArray(data.quotas) && callout("info", "You cannot view quotas. Any quotas of this user remain."),
    ],
    submit: async (values) => {
      await remove(path("api", "access", "users", name), { acls: Boolean(values.acls), quotas: Boolean(values.quotas) });
      return `Deleted user ${name}.`;
    },
  });
}
