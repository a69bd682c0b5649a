// Questions to the console's API.

export class Refused extends Error {
  constructor(status, message) {
    super(message);
    this.status = status;
  }
}

/** An address with parameters; those without a value are left out. */
export function address(path, parameters = {}) {
  const query = new URLSearchParams();
  for (const [name, value] of Object.entries(parameters)) {
    for (const one of [value].flat()) if (one !== null && one !== undefined && one !== "" && one !== false) query.append(name, one);
  }
  return query.size ? `${path}?${query}` : path;
}

/** A path whose parts may have any letters. */
export const path = (...parts) => "/" + parts.map(encodeURIComponent).join("/");

async function ask(method, where, { body, signal } = {}) {
  const headers = method === "GET" ? {} : { "X-Thalweg-Console": "1", "Content-Type": "application/json" };
  let response;
  try {
    response = await fetch(where, { method, headers, signal, body: body === undefined ? undefined : JSON.stringify(body) });
  } catch (error) {
    if (error.name === "AbortError") throw error;
    throw new Refused(0, "the console does not answer: its process may have ended");
  }
  if (response.ok) return response;
  const { error } = await response.json().catch(() => ({}));
  throw new Refused(response.status, error ?? `the console answers with status ${response.status}`);
}

export const get = async (where, parameters, signal) => (await ask("GET", address(where, parameters), { signal })).json();
export const post = async (where, body) => (await ask("POST", where, { body })).json();
export const remove = async (where) => (await ask("DELETE", where)).json();

/** Calls `take` with each line of an answer as it comes. */
export async function lines(where, parameters, take, signal) {
  const response = await ask("GET", address(where, parameters), { signal });
  const reader = response.body.pipeThrough(new TextDecoderStream()).getReader();
  let rest = "";
  for (;;) {
    const { done, value } = await reader.read();
    if (done) return;
    const parts = (rest + value).split("\n");
    rest = parts.pop();
    for (const part of parts) take(JSON.parse(part));
  }
}
