// Requests to the member's APIs. Passwords, tokens and keys are held only in this page's memory.

import { fromText, toText } from "./bytes.js";
import { size } from "./format.js";

const RESPONSE_BYTES_MAX = 32 << 20;
const TIMEOUT_MS = 30_000;

/** `about` is the member's public status. `user` is { name, password, token }, or null if not signed in. */
export const session = { about: null, user: null };
export const has = (api) => session.about.apis.includes(api);

export class ApiError extends Error {
  constructor(status, body) {
    super(reason(body) || `The member responded with status ${status}.`);
    this.status = status;
    this.needsSignIn = status === 401 || /^etcdserver: (user name is empty|permission denied)/.test(this.message);
    if (/^Unauthorized$|user name is empty/.test(this.message)) this.message = "Sign in as a user who has permission to do this.";
  }
}

function reason(body) {
  try {
    const decoded = JSON.parse(body);
    return decoded.payload ? reason(toText(atob(decoded.payload))) : (decoded.message ?? decoded.error?.message ?? decoded.error);
  } catch {
    return body.trim();
  }
}

function credentials(api) {
  const { user } = session;
  if (!user || api === "colonies" || api === "about") return {};
  if (api === "etcd3") return user.token ? { authorization: user.token } : {};
  if (api === "balsa") return { authorization: `Bearer ${fromText(user.password)}` };
  return { authorization: `Basic ${btoa(fromText(`${user.name}:${user.password}`))}` };
}

/** Sends a request under /api/ and throws unless it succeeds. With a `signal`, there is no timeout. */
export async function send(path, options = {}, mayRenew = true) {
  const api = options.api ?? path.split("/")[0];
  const headers = { "quorate-console": "1", ...credentials(api), ...options.headers };
  const signal = options.signal ?? AbortSignal.timeout(TIMEOUT_MS);
  // Browsers resolve "." and ".." as path segments, which would send the request to a different resource.
  if (/\/(\.|%2e){1,2}(\/|$)/i.test(path.split("?")[0])) throw new Error("The names . and .. cannot be accessed from a browser.");
  const response = await fetch(`api/${path}`, { ...options, headers, signal }).catch(() => {
    throw new Error("The member is not responding.");
  });
  if (response.ok) return response;
  const apiError = new ApiError(response.status, await response.text());
  if (mayRenew && session.user?.token && /invalid auth token|revision of auth store is old/.test(apiError.message)) {
    // If the password has changed, sign out instead of retrying it repeatedly.
    await signIn(session.user).catch((error) => (error.status < 500 ? (session.user = null) : Promise.reject(error)));
    return send(path, options, false);
  }
  throw apiError;
}

async function* chunks(stream) {
  const reader = stream.getReader();
  try {
    for (let read; !(read = await reader.read()).done; ) yield read.value;
  } finally {
    reader.cancel().catch(() => {});
  }
}

function checkLength(length) {
  if (length > RESPONSE_BYTES_MAX) throw new Error(`The response exceeds the console's limit of ${size(RESPONSE_BYTES_MAX)}.`);
}

export async function readBody(response) {
  if (response.headers.has("content-length") && response.headers.get("content-length") <= RESPONSE_BYTES_MAX) {
    return new Uint8Array(await response.arrayBuffer());
  }
  const all = [];
  let length = 0;
  for await (const chunk of chunks(response.body)) {
    checkLength((length += chunk.length));
    all.push(chunk);
  }
  return new Uint8Array(await new Blob(all).arrayBuffer());
}

export const readJson = async (response) => JSON.parse(new TextDecoder().decode(await readBody(response)));
export const json = async (path, options) => readJson(await send(path, options));
export const post = (message, more) => ({ method: "POST", body: JSON.stringify(message), ...more });
export const etcd = (call, message = {}) => json(`etcd3/v3/${call}`, post(message));

/** Yields the messages of a streaming response, which has one JSON value per line. */
export async function* lines(response) {
  let rest = "";
  for await (const chunk of chunks(response.body.pipeThrough(new TextDecoderStream()))) {
    const all = chunk.split("\n");
    all[0] = rest + all[0];
    checkLength((rest = all.pop()).length);
    for (const line of all.filter(Boolean)) yield JSON.parse(line);
  }
}

/** Returns a `catch` handler that turns a 404 response into `fallback`. */
export const ifMissing = (fallback) => (error) => (error.status === 404 ? fallback : Promise.reject(error));

export async function signIn({ name, password }) {
  if (has("etcd3") && (await json("about")).asks) {
    const { token } = await readJson(await send("etcd3/v3/auth/authenticate", post({ name, password }), false));
    session.user = { name, password, token };
    return;
  }
  const before = session.user;
  session.user = { name, password };
  try {
    // Reading a user needs a quorum, and the statistics do not.
    if (session.about.apis[0] === "eventstore") await send(session.about.hasLeader ? "eventstore/users/$current" : "eventstore/stats");
    if (session.about.apis[0] === "balsa") await send("balsa/status");
  } catch (error) {
    session.user = before;
    throw error.status === 401 ? new Error("Authentication failed.") : error;
  }
}
