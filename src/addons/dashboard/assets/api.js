// Talks to the Kubernetes API with the user's own credentials.
//
// The token stays in this tab's session storage. Every request goes to the server that this page came from.

const TOKEN = "skiff.token";
const RECONNECT_MS = 500;

export const session = {
  get token() { return sessionStorage.getItem(TOKEN) || ""; },
  set token(value) { value ? sessionStorage.setItem(TOKEN, value) : sessionStorage.removeItem(TOKEN); },
  /** Called when the server no longer accepts the token. */
  onEnd: () => {},
};

/** What the server said about a request that failed. */
export class ApiError extends Error {
  constructor(code, message, reason, causes) {
    super(message);
    this.code = code;
    this.reason = reason || "";
    this.causes = causes || [];
  }
}

const JSON_TYPE = "application/json";

/**
 * @param {string} path
 * @param {{method?: string, body?: unknown, type?: string, accept?: string, signal?: AbortSignal, raw?: boolean}} options
 */
export async function request(path, { method = "GET", body, type = JSON_TYPE, accept = JSON_TYPE, signal, raw } = {}) {
  const headers = { Accept: accept };
  if (session.token) headers.Authorization = `Bearer ${session.token}`;
  if (body !== undefined) headers["Content-Type"] = type;
  const content = body === undefined || typeof body === "string" ? body : JSON.stringify(body);
  let response;
  try {
    const send = () => fetch(path, { method, headers, body: content, signal, cache: "no-store" });
    response = await (method === "GET" ? send().catch(send) : send());
  } catch (error) {
    if (error.name === "AbortError") throw error;
    throw new ApiError(0, "The server cannot be reached.");
  }
  if (response.status === 401) session.onEnd();
  if (!response.ok) throw await failure(response);
  if (raw) return response;
  return accept.startsWith(JSON_TYPE) ? response.json() : response.text();
}

async function failure(response) {
  const text = await response.text();
  try {
    const status = JSON.parse(text);
    return new ApiError(response.status, status.message || text, status.reason, status.details?.causes);
  } catch {
    return new ApiError(response.status, text.trim() || `HTTP ${response.status}`);
  }
}

/** Warnings that came with a response. */
export function warningsOf(response) {
  const header = response.headers.get("warning") || "";
  return [...header.matchAll(/299 - "((?:[^"\\]|\\.)*)"/g)].map((match) => match[1].replace(/\\(.)/g, "$1"));
}

/** Calls `onEvent` for each line of a watch, until it ends or `signal` says so. */
export async function watch(path, { accept = JSON_TYPE, signal, onEvent }) {
  const response = await request(path, { accept, signal, raw: true });
  try {
    for await (const line of lines(response.body)) if (line) onEvent(JSON.parse(line));
  } catch (error) {
    // A broken connection ends the watch like a timeout. A browser on a node drops them whenever a pod's interface appears.
    if (!(error instanceof TypeError)) throw error;
    await new Promise((resolve) => setTimeout(resolve, RECONNECT_MS));
  }
}

/** The lines of a stream, as they come. */
export async function* lines(stream) {
  const reader = stream.pipeThrough(new TextDecoderStream()).getReader();
  let rest = "";
  try {
    for (;;) {
      const { done, value } = await reader.read();
      if (done) break;
      const parts = (rest + value).split("\n");
      rest = parts.pop();
      yield* parts;
    }
    if (rest) yield rest;
  } finally {
    reader.cancel().catch(() => {});
  }
}

/** A WebSocket to a subresource of a pod; browsers cannot send the token in a header. */
export function socket(path, protocol) {
  const url = new URL(path, location.href);
  url.protocol = url.protocol === "https:" ? "wss:" : "ws:";
  const protocols = [protocol];
  if (session.token) {
    const token = btoa(session.token).replace(/\+/g, "-").replace(/\//g, "_").replace(/=+$/, "");
    protocols.push(`base64url.bearer.authorization.k8s.io.${token}`);
  }
  const opened = new WebSocket(url, protocols);
  opened.binaryType = "arraybuffer";
  return opened;
}

/** The path of a resource, of all its objects in a namespace, or of one object. */
export function pathOf(resource, namespace, name, subresource) {
  const root = resource.group ? `/apis/${resource.group}/${resource.version}` : `/api/${resource.version}`;
  const steps = [root];
  if (resource.namespaced && namespace) steps.push("namespaces", encodeURIComponent(namespace));
  steps.push(resource.plural);
  if (name) steps.push(encodeURIComponent(name));
  if (subresource) steps.push(subresource);
  return steps.join("/");
}
