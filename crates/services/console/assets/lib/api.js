// Client for the console's HTTP API.

import { withPrefix } from "./cluster.js";

export class ApiError extends Error {
  constructor(status, message) {
    super(message);
    this.status = status;
  }
}

/** Builds a URL with query parameters. Omits parameters that have no value. */
export function buildUrl(path, parameters = {}) {
  const query = new URLSearchParams();
  for (const [name, value] of Object.entries(parameters)) {
    for (const item of [value].flat()) if (item !== null && item !== undefined && item !== "" && item !== false) query.append(name, item);
  }
  return query.size ? `${path}?${query}` : path;
}

/** Encodes a path segment. A browser would resolve `.` and `..`, so they get a `$`, which is otherwise encoded. */
const encodeSegment = (name) => (name === "." || name === ".." ? `$${name}` : encodeURIComponent(name));

/** Decodes a segment that `path` has encoded. */
export const decodeSegment = (segment) => decodeURIComponent(segment.replace(/^\$(?=\.\.?$)/, ""));

/** Builds a path from URL-encoded segments. */
export const path = (...parts) => "/" + parts.map(encodeSegment).join("/");

async function request(method, url, { body, signal } = {}) {
  const headers = method === "GET" ? {} : { "X-Thalweg-Console": "1", "Content-Type": "application/json" };
  let response;
  try {
    response = await fetch(withPrefix(url), { method, headers, signal, body: body === undefined ? undefined : JSON.stringify(body) });
  } catch (error) {
    if (error.name === "AbortError") throw error;
    throw new ApiError(0, "cannot reach the console server; check that it is running");
  }
  if (response.ok) return response;
  const { error } = await response.json().catch(() => ({}));
  throw new ApiError(response.status, error ?? `the console server returned HTTP status ${response.status}`);
}

export const get = async (url, parameters, signal) => (await request("GET", buildUrl(url, parameters), { signal })).json();
export const post = async (url, body) => (await request("POST", url, { body })).json();
export const remove = async (url, body) => (await request("DELETE", url, { body })).json();

/** Streams a JSON lines response and calls `onLine` for each line as it arrives. With a `body`, the request is a POST. */
export async function lines(url, parameters, onLine, signal, body) {
  const response = await request(body ? "POST" : "GET", buildUrl(url, parameters), { signal, body });
  const reader = response.body.pipeThrough(new TextDecoderStream()).getReader();
  let remainder = "";
  for (;;) {
    const { done, value } = await reader.read();
    if (done) return;
    const parts = (remainder + value).split("\n");
    remainder = parts.pop();
    for (const part of parts) onLine(JSON.parse(part));
  }
}
