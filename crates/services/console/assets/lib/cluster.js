// The cluster that this page belongs to. A console for several clusters serves each under /clusters/NAME. Pages write
// their URLs without that prefix, and the functions for links, navigation and requests add it.

const match = /^\/clusters\/([\w.-]+)(?=\/|$)/.exec(location.pathname);

/** The name of the current cluster, or null if the console has only one. Switching clusters loads a new document. */
export const CLUSTER_NAME = match?.[1] ?? null;
export const CLUSTER_PREFIX = match?.[0] ?? "";

/** Adds the cluster's prefix to a root-relative URL, unless it already names a cluster. */
export function withPrefix(url) {
  return url.startsWith("/") && !url.startsWith("/clusters/") ? CLUSTER_PREFIX + url : url;
}

/** Returns the path of the current page without the cluster's prefix. */
export const currentPath = () => location.pathname.slice(CLUSTER_PREFIX.length) || "/";

/** Returns the complete form of a root-relative URL, for sharing. */
export const absoluteUrl = (url) => location.origin + withPrefix(url);

/** Opens a section of another cluster in a new document, so that no state carries over. */
export const switchCluster = (name, section) => location.assign(`/clusters/${name}/${section}`);
