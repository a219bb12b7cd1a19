// Calls to the member's faces. Passwords, tokens and keys are in this page's memory alone, and go with it.

import { ofText, toText } from "./bytes.js";
import { size } from "./format.js";

const ANSWER_BYTES_MAX = 32 << 20;
const PATIENCE_MS = 30_000;

/** `about` is what the member tells anybody; `user` is { name, password, token }, or null. */
export const session = { about: null, user: null };
export const has = (api) => session.about.apis.includes(api);

export class Refusal extends Error {
  constructor(status, body) {
    super(reason(body) || `The member answered with status ${status}.`);
    this.status = status;
    this.wantsUser = status === 401 || /^etcdserver: (user name is empty|permission denied)/.test(this.message);
    if (/^Unauthorized$|user name is empty/.test(this.message)) this.message = "This needs a user who has the right to it.";
  }
}

function reason(body) {
  try {
    const said = JSON.parse(body);
    return said.payload ? reason(toText(atob(said.payload))) : (said.message ?? said.error?.message ?? said.error);
  } catch {
    return body.trim();
  }
}

function credentials(api) {
  const { user } = session;
  if (!user || api === "colonies" || api === "about") return {};
  if (api === "etcd3") return user.token ? { authorization: user.token } : {};
  if (api === "balsa") return { authorization: `Bearer ${ofText(user.password)}` };
  return { authorization: `Basic ${btoa(ofText(`${user.name}:${user.password}`))}` };
}

/** The response to a call below /api/, if it went well. With a `signal` it may take any time. */
export async function send(path, options = {}, mayRenew = true) {
  const api = options.api ?? path.split("/")[0];
  const headers = { "quorate-console": "1", ...credentials(api), ...options.headers };
  const signal = options.signal ?? AbortSignal.timeout(PATIENCE_MS);
  // A browser would take a name of dots for a step in the path, and do to one thing what was meant for another.
  if (/\/(\.|%2e){1,2}(\/|$)/i.test(path.split("?")[0])) throw new Error("A browser can't ask for what is called . or ..");
  const response = await fetch(`api/${path}`, { ...options, headers, signal }).catch(() => {
    throw new Error("The member does not answer.");
  });
  if (response.ok) return response;
  const refusal = new Refusal(response.status, await response.text());
  if (mayRenew && session.user?.token && /invalid auth token|revision of auth store is old/.test(refusal.message)) {
    // A password that was changed meanwhile is not tried over and over.
    await signIn(session.user).catch((error) => (error.status < 500 ? (session.user = null) : Promise.reject(error)));
    return send(path, options, false);
  }
  throw refusal;
}

async function* pieces(stream) {
  const reader = stream.getReader();
  try {
    for (let read; !(read = await reader.read()).done; ) yield read.value;
  } finally {
    reader.cancel().catch(() => {});
  }
}

function checkLength(length) {
  if (length > ANSWER_BYTES_MAX) throw new Error(`This is more than the ${size(ANSWER_BYTES_MAX)} that the console reads at once.`);
}

export async function whole(response) {
  const all = [];
  let length = 0;
  for await (const piece of pieces(response.body)) {
    checkLength((length += piece.length));
    all.push(piece);
  }
  return new Uint8Array(await new Blob(all).arrayBuffer());
}

export const parsed = async (response) => JSON.parse(new TextDecoder().decode(await whole(response)));
export const json = async (path, options) => parsed(await send(path, options));
export const post = (message, more) => ({ method: "POST", body: JSON.stringify(message), ...more });
export const etcd = (call, message = {}) => json(`etcd3/v3/${call}`, post(message));

/** The messages of an answer that goes on, one a line. */
export async function* lines(response) {
  let rest = "";
  for await (const piece of pieces(response.body.pipeThrough(new TextDecoderStream()))) {
    const all = piece.split("\n");
    all[0] = rest + all[0];
    checkLength((rest = all.pop()).length);
    for (const line of all.filter(Boolean)) yield JSON.parse(line);
  }
}

/** For `catch`: what is not there is `instead`. */
export const ifMissing = (instead) => (error) => (error.status === 404 ? instead : Promise.reject(error));

export async function signIn({ name, password }) {
  if (has("etcd3") && (await json("about")).asks) {
    const { token } = await parsed(await send("etcd3/v3/auth/authenticate", post({ name, password }), false));
    session.user = { name, password, token };
    return;
  }
  const before = session.user;
  session.user = { name, password };
  try {
    if (session.about.apis[0] === "eventstore") await send("eventstore/users/$current");
    if (session.about.apis[0] === "balsa") await send("balsa/status");
  } catch (error) {
    session.user = before;
    throw error.status === 401 ? new Error("That was not accepted.") : error;
  }
}
