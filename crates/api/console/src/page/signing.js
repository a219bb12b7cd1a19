// Signs Colonies requests in the browser, so that private keys never leave it.

import { json, post, session } from "./api.js";
import { fromText, toArray, toText } from "./bytes.js";

/** The open colony: its `name`, the `key` of one of its users or executors, and optionally its `ownerKey`. */
export const colony = {};

export async function call(msgtype, fields = {}, key = colony.key) {
  if (!isSecureContext) throw new Error("The browser can sign requests only if the console is served over HTTPS or from localhost.");
  const [{ etc, signAsync }, { sha3_256 }] = await Promise.all([import("./vendor/secp256k1.js"), import("./vendor/sha3.js")]);
  const once = { nonce: crypto.randomUUID(), issuedat: Math.round((Date.now() + session.about.clockOffsetMs) / 1000) };
  const payload = btoa(fromText(JSON.stringify({ msgtype, colonyname: colony.name, ...once, ...fields })));
  const signed = etc.bytesToHex(await signAsync(sha3_256(toArray(payload)), etc.hexToBytes(key), { prehash: false, format: "recovered" }));
  // Colonies expects the recovery ID at the end of the signature.
  const signature = signed.slice(2) + signed.slice(0, 2);
  const reply = await json("colonies/api", post({ payloadtype: msgtype, payload, signature }));
  return JSON.parse(toText(atob(reply.payload)));
}
