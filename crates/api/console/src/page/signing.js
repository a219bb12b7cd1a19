// Calls of Colonies are signed here: a private key never leaves the browser.

import { json, post, session } from "./api.js";
import { ofText, toArray, toText } from "./bytes.js";

/** The colony that is open: its `name`, the `key` of one of its users or executors, and perhaps its `ownerKey`. */
export const colony = {};

export async function call(msgtype, fields = {}, key = colony.key) {
  if (!isSecureContext) throw new Error("Browsers sign only on pages that come by TLS, or from their own machine.");
  const [{ etc, signAsync }, { sha3_256 }] = await Promise.all([import("./vendor/secp256k1.js"), import("./vendor/sha3.js")]);
  const once = { nonce: crypto.randomUUID(), issuedat: Math.round((Date.now() + session.about.aheadMs) / 1000) };
  const payload = btoa(ofText(JSON.stringify({ msgtype, colonyname: colony.name, ...once, ...fields })));
  const signed = etc.bytesToHex(await signAsync(sha3_256(toArray(payload)), etc.hexToBytes(key), { prehash: false, format: "recovered" }));
  // Which of the possible public keys it was comes last in Colonies.
  const signature = signed.slice(2) + signed.slice(0, 2);
  const answer = await json("colonies/api", post({ payloadtype: msgtype, payload, signature }));
  return JSON.parse(toText(atob(answer.payload)));
}
