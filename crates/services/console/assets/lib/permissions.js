// Decides which actions a page offers. The brokers authorize every request, whatever is decided here.
//
// A view calls these functions while it renders. The first call loads the permissions and redraws the page.

import { get, path } from "./api.js";

const POLL_MS = 30_000;
const LOADING = Symbol("loading");
/** The permissions could not be loaded. Every action is then offered, and reports its own error. */
const UNKNOWN = Symbol("unknown");

/** The permissions that each page has requested, by URL. */
const permissionsByPage = new WeakMap();

/** Returns the latest response from `url`, or else LOADING or UNKNOWN. */
function permissionsAt(page, url) {
  if (!permissionsByPage.has(page)) permissionsByPage.set(page, new Map());
  const byUrl = permissionsByPage.get(page);

  if (!byUrl.has(url)) {
    byUrl.set(url, LOADING);
    page.every(POLL_MS, async () => {
      try {
        byUrl.set(url, await get(url, {}, page.signal));
      } catch {
        // The page's own requests report why the cluster is unavailable. An earlier response stays valid.
        if (byUrl.get(url) === LOADING) byUrl.set(url, UNKNOWN);
      }
    });
  }

  return byUrl.get(url);
}

/** Returns whether to offer a change, which `isAllowed` decides from the response of `url`. */
function mayChange(page, url, isAllowed) {
  if (page.session.read_only) return false;

  const permissions = permissionsAt(page, url);
  if (permissions === LOADING) return false;
  return permissions === UNKNOWN || isAllowed(permissions);
}

const CLUSTER_URL = "/api/permissions";
const topicUrl = (topic) => path("api", "topics", topic, "permissions");
const groupUrl = (group) => path("api", "groups", group, "permissions");
const includes = (operation) => ({ operations }) => operations.includes(operation);

/** `operation` is Kafka's name for what the change requires, such as "ALTER_CONFIGS". */
export const mayChangeCluster = (page, operation) => mayChange(page, CLUSTER_URL, includes(operation));
export const mayChangeTopic = (page, topic, operation) => mayChange(page, topicUrl(topic), includes(operation));
export const mayChangeGroup = (page, group, operation) => mayChange(page, groupUrl(group), includes(operation));

export const mayCreateTopics = (page) => mayChange(page, CLUSTER_URL, (cluster) => cluster.can_create_topics);
export const mayWriteTopics = (page) => mayChange(page, CLUSTER_URL, (cluster) => cluster.can_write_topics);
export const mayAbortTransactions = (page) => mayChange(page, CLUSTER_URL, (cluster) => cluster.can_abort_transactions);

/** Returns whether to offer changes to the broker configs that the user can see. */
export function mayChangeBrokerConfigs(page) {
  // The brokers report no operations at all to a user who may not describe the cluster.
  return mayChange(page, CLUSTER_URL, ({ operations }) => !operations.length || operations.includes("ALTER_CONFIGS"));
}

/** Returns whether the user is known to be allowed to see `topic`, but not to read its records. */
export function isReadDenied(page, topic) {
  const permissions = permissionsAt(page, topicUrl(topic));
  if (permissions === LOADING || permissions === UNKNOWN) return false;

  return permissions.operations.includes("DESCRIBE") && !permissions.operations.includes("READ");
}

/** Returns whether the user is known not to be allowed to describe the cluster. */
export function isClusterDescribeDenied(page) {
  const permissions = permissionsAt(page, CLUSTER_URL);
  if (permissions === LOADING || permissions === UNKNOWN) return false;

  return !permissions.operations.includes("DESCRIBE");
}
