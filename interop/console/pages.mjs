// Browser tests for every page of the console.
// Usage: node pages.mjs BINARY PACKAGES_DIR SCREENSHOTS_DIR

import assert from "node:assert/strict";
import { execFileSync } from "node:child_process";
import { randomUUID } from "node:crypto";
import { readFileSync } from "node:fs";
import { test } from "node:test";
import { pathToFileURL } from "node:url";
import { browser, directory, freePorts, http, packages, start, browserTest } from "./stage.mjs";
import { PAGE, vendoredFiles } from "./vendor.mjs";

const MARKUP = "<img src=planted onerror=alert(1)>";
const base = await freePorts();
const stopDev = await start(`dev --data-dir dev --port-base ${base}`, "Console: ");
const at = (page, port = base + 5) => `http://127.0.0.1:${port}/#/${page}`;
const etcd = (call, message) => http(base, `v3/${call}`, message);
const put = (key, value, lease) => etcd("kv/put", { key: btoa(key), value: btoa(value), lease });
const get = async (key) => (await etcd("kv/range", { key: btoa(key) })).kvs?.map(({ value }) => atob(value))[0];

await test("vendored libraries match their packages", () => {
  for (const [name, text] of Object.entries(vendoredFiles(packages))) assert(readFileSync(`${PAGE}/vendor/${name}`, "utf8") === text, name);
});

await browserTest("keys are browsed, watched, edited and restored", async ({ page, ...user }) => {
  for (const replicas of [1, 2, 3]) await put("shop/config", `{"replicas":${replicas},"id":9007199254740993,"regions":["north","west"]}`);
  await Promise.all(Array.from({ length: 150 }, (_, number) => put(`shop/orders/${1000 + number}`, "paid")));
  await put("shop/prices/tea", "4");
  await page.goto(at("keys"));
  await user.follows("shop/");
  await user.sees("shop/prices/");
  await user.presses("Watch");
  await user.sees("Waiting for changes");
  await put(`shop/${MARKUP}`, MARKUP);
  await user.sees(`shop/${MARKUP}`);
  await user.screenshot("keys");
  await user.follows("shop/orders/");
  await user.presses("Next page");
  await user.sees("shop/orders/1149");
  await page.goto(at("keys?key=shop/config"));
  await user.sees('"id": 9007199254740993');
  await user.sees('"replicas":1');
  await user.screenshot("key");
  await user.fills("Edit", { text: '{"replicas":5}' });
  await user.sees("This will replace");
  await user.screenshot("change");
  assert.match(await get("shop/config"), /"replicas":3/);
  await put("shop/config", "of another");
  await user.presses("Confirm");
  await user.sees("modified concurrently");
  await page.keyboard.press("Escape");
  await user.sees("of another");
  await user.changes("Edit", { text: "mine" }, "replace the value");
  assert.equal(await get("shop/config"), "mine");
  await user.row('"replicas":1').getByRole("link").click();
  await user.changes("Restore", {}, "replace the value");
  assert.match(await get("shop/config"), /"replicas":1/);
  await user.changes("Delete", {}, "This will delete");
  assert.equal(await get("shop/config"), undefined);
});

await browserTest("binary, huge and compacted values", async ({ page, ...user }) => {
  await put("\xff\0\\", "\0\xfe");
  await put("huge", "small");
  await etcd("kv/compaction", { revision: (await put("huge", "x".repeat(1_400_000))).header.revision });
  await page.goto(at("keys"));
  await user.follows("\\xff\\x00\\x5c");
  await user.sees("00 fe");
  await user.changes("Edit", { text: "00 ff 80" }, "replace the value");
  assert.equal(await get("\xff\0\\"), "\0\xff\x80");
  await page.goto(at("keys?key=huge"));
  await user.sees("truncated");
  await user.sees("were compacted");
  const [download] = await Promise.all([page.waitForEvent("download"), user.presses("Download")]);
  assert.equal(readFileSync(await download.path()).length, 1_400_000);
});

await browserTest("an etcd v2 key is created with the keyboard only, and watched", async ({ page, ...user }) => {
  const keys = async (line) => { for (const key of line.split(" ")) await page.keyboard.press(key); };
  await page.goto(at("cluster"));
  await user.sees("Members");
  await keys("3");
  await user.sees("No visible keys have this prefix");
  await keys("/ Shift+Tab Enter d / k Tab v Tab Tab Tab Enter");
  await user.sees("This will create");
  await keys("Tab Tab Tab Tab Enter");
  await user.changes("Edit", { text: "ä & b" }, "replace the value");
  assert.equal((await http(base + 2, "v2/keys/d/k")).node.value, "ä & b");
  await user.follows("d/");
  await user.presses("Watch");
  await user.sees("Waiting for changes");
  await http(base + 2, "v2/keys/d/other?value=came", undefined, { method: "PUT" });
  await user.sees("came");
});

await browserTest("a lock is released by revoking its lease", async ({ page, ...user }) => {
  for (const id of [0x7fffffffffffff01n, 0xbeefn]) {
    await etcd("lease/grant", { ID: String(id), TTL: 900 });
    await put(`locks/backup/${id.toString(16)}`, "", String(id));
  }
  await page.goto(at("leases"));
  await user.sees("2 leases");
  await user.screenshot("leases");
  await user.changes("Release", {}, "revoke the lease 7fffffffffffff01 and delete its 1 key");
  await user.row("Release").getByText("beef").waitFor();
});

await browserTest("streams are followed, and parked events replayed", async ({ page, ...user }) => {
  const headers = { "content-type": "application/vnd.eventstore.events+json" };
  const event = (eventType) => ({ eventId: randomUUID(), eventType, data: { note: MARKUP }, metadata: { by: "till" } });
  const append = (...types) => http(base + 4, "streams/orders-1", types.map(event), { headers });
  await append("Opened", ...Array(58).fill("ItemAdded"), MARKUP);
  await page.goto(at("streams"));
  await user.follows("orders-1");
  await user.presses("Older");
  await user.follows("Opened");
  await user.sees('"by": "till"');
  await user.follows("orders-1");
  await user.presses("Follow");
  await user.sees(MARKUP);
  await user.changes("Append", { type: "Paid" }, "append an event");
  await user.sees("Paid");
  await user.screenshot("stream");
  await page.goto(at("streams?stream=$all&live=true"));
  await user.sees("Paid");
  await append("Shipped");
  await user.sees("Shipped");
  const link = { "content-type": "application/octet-stream", "es-eventtype": "$>" };
  await http(base + 4, "streams/picked", {}, { body: "7@orders-1", headers: link });
  await user.sees("picked links to 7 of orders-1");
  await user.follows("Streams");
  await user.sees("Newest first");
  await user.follows("picked");

  const group = "subscriptions/orders-1/billing";
  await http(base + 4, group, {}, { method: "PUT" });
  const { entries } = await http(base + 4, `${group}/2?embed=rich`);
  await http(base + 4, `${group}/nack?action=park&ids=${entries.map(({ eventId }) => eventId)}`, {});
  await user.follows("Subscriptions");
  await user.row("billing").getByText(/^60$/).waitFor();
  await user.follows("billing");
  await user.sees("Opened");
  await user.screenshot("group");
  await user.changes("Replay", {}, "2 events");
  assert.equal((await http(base + 4, `${group}/1?embed=rich`)).entries[0].eventNumber < 2, true);
  await user.changes("Delete", {}, "delete the persistent subscription billing");
  await user.sees("No persistent subscriptions");
});

await browserTest("projections show their fault reason, and can be stopped and started", async ({ page, ...user }) => {
  await http(base + 4, "streams/projected", {}, { headers: { "content-type": "application/json", "es-eventtype": "Came" } });
  for (const [name, does] of [["sound", ""], ["broken", `throw new Error("${MARKUP}")`]]) {
    await http(base + 4, `projections/continuous?name=${name}`, {}, { body: `fromStream("projected").when({ $any() { ${does} } })` });
  }
  await page.goto(at("projections"));
  await user.row("Faulted").getByText(MARKUP).waitFor();
  await user.screenshot("projections");
  await user.changes("Stop", {}, "stop sound", user.row("sound"));
  await user.changes("Start", {}, "resume sound", user.row("sound"));
  await user.row("sound").getByText("Running").waitFor();
});

/** Creates a running workflow, a waiting process, a cron and an unapproved executor. Returns the keys. */
async function fillColony() {
  const library = (path) => import(pathToFileURL(`${packages}/node_modules/@noble/${path}`));
  const [{ signAsync }, { sha3_256 }] = [await library("secp256k1/index.js"), await library("hashes/sha3.js")];
  const [key, ownerKey] = [/S_PRVKEY=(.*)/, /COLONY_PRVKEY=(.*)/].map((line) => readFileSync(`${directory}/dev/colonies.env`, "utf8").match(line)[1]);
  const colonyname = "dev";
  async function call(msgtype, fields, by = key) {
    const payload = btoa(JSON.stringify({ msgtype, colonyname, ...fields }));
    const [which, ...rest] = await signAsync(sha3_256(Buffer.from(payload)), Buffer.from(by, "hex"), { prehash: false, format: "recovered" });
    const signature = Buffer.from([...rest, which]).toString("hex");
    return JSON.parse(atob((await http(base + 3, "api", { payloadtype: msgtype, payload, signature })).payload));
  }
  const step = (name, ...dependencies) => ({ nodename: name, funcname: name, conditions: { colonyname, executortype: "cli", dependencies } });
  const middle = ["resize", "transcribe", "classify"];
  const spec = { colonyname, functionspecs: [step("fetch"), ...middle.map((name) => step(name, "fetch")), step("index", ...middle.slice(1)), step("publish", "resize", "index")] };
  await call("submitworkflowspecmsg", { spec });
  for (const closes of [true, true, false]) {
    const { processid, spec } = await call("assignprocessmsg", { timeout: 30 });
    await call("addlogmsg", { processid, message: `began to ${spec.funcname} ${MARKUP}` });
    if (closes) await call("closesuccessfulmsg", { processid, out: ["12 files"] });
  }
  await call("submitfuncspecmsg", { spec: step(MARKUP) });
  await call("addcronmsg", { cron: { colonyname, name: "nightly", interval: 86400, workflowspec: JSON.stringify(spec) } });
  await call("addexecutormsg", { executor: { colonyname, executorname: "gpu-1", executortype: "gpu", executorid: "ab".repeat(32) } }, ownerKey);
  return { key, ownerKey };
}

await browserTest("a colony opens with a member's key, which never leaves the page", async ({ page, ...user }) => {
  const keys = await fillColony();
  let sent = "";
  page.on("request", (request) => (sent += JSON.stringify([request.url(), request.headers(), atob(request.postDataJSON()?.payload ?? "")])));
  await page.goto(at("colonies"));
  await user.fills("Open a colony", { name: "dev", key: "12".repeat(32) });
  await user.sees(/not a member/i);
  await user.presses("Close");
  await user.fills("Open a colony", { name: "dev", ...keys });
  await user.sees(MARKUP);
  await user.screenshot("processes");
  await user.row(MARKUP).getByRole("link").click();
  await user.changes("Cancel process", {}, "cancel this process");
  await user.sees("cancelled");
  await page.goto(at("colonies?view=workflows&state=running"));
  await user.row("fetch").getByRole("link").click();
  await user.sees("publish");
  assert.equal(await page.locator(".graph path").count(), 7);
  await user.screenshot("workflow");
  await page.locator(".graph a", { hasText: "fetch" }).click();
  await user.sees("12 files");
  await user.sees("began to fetch");
  await user.screenshot("process");
  await page.goBack();
  await user.changes("Cancel workflow", {}, "cancel all processes");
  await user.sees("cancelled");
  await user.follows("Logs");
  await user.sees(`began to resize ${MARKUP}`);
  await user.follows("Executors");
  await user.changes("Approve", {}, "allow gpu-1");
  await user.row("gpu-1").getByText("approved").waitFor();
  await user.row("dev-executor").getByRole("link").click();
  await user.sees("began to fetch");
  await user.follows("Crons");
  await user.changes("Run now", {}, "start the workflow");
  await user.row("nightly").getByRole("link").waitFor();
  await user.changes("Remove", {}, "remove the cron");
  await user.sees("No entries");
  sent += await page.evaluate(() => JSON.stringify([localStorage, sessionStorage, document.cookie]));
  assert(!sent.includes(keys.key) && !sent.includes(keys.ownerKey));
});

await browserTest("the cluster page shows charts and alarms", async ({ page, ...user }) => {
  await page.goto(at("cluster"));
  await user.sees("Healthy");
  await user.row(/m3.*MiB\d+\.\d+\.\d+/).waitFor();
  await page.locator("canvas").nth(5).waitFor();
  await user.screenshot("cluster");
  await etcd("maintenance/alarm", { action: "ACTIVATE", alarm: "CORRUPT", memberID: (await etcd("maintenance/status", {})).leader });
  await user.changes("Disarm", {}, "clear the CORRUPT alarm");
  await user.sees("Healthy");
});

await browserTest("cross-site requests change nothing", async ({ page }) => {
  assert.equal((await page.goto(`http://evil.example:${base + 5}/`)).status(), 421);
  await page.goto(`http://127.0.0.1:${base}/version`);
  for (const how of [{ mode: "no-cors" }, { headers: { "quorate-console": "1" } }]) {
    const forge = ([url, how]) => fetch(url, { method: "POST", body: `{"key":"${btoa("forged")}","value":"AA=="}`, ...how }).catch(() => {});
    await page.evaluate(forge, [`http://127.0.0.1:${base + 5}/api/etcd3/v3/kv/put`, how]);
  }
  assert.equal(await get("forged"), undefined);
});

await browserTest("users are created and can access only what their roles permit", async ({ page, ...user }) => {
  await put("shop/open", "yes");
  await page.goto(at("users"));
  await user.changes("New role", { name: "clerk" }, "add the role");
  await user.changes("Grant permission", { prefix: "shop/" }, "read keys with prefix shop/");
  await user.changes("Grant permission", { prefix: "" }, "read all keys");
  await user.changes("Revoke", {}, "the permission to read all keys", page.locator("td div", { hasText: "all keys" }));
  for (const [name, role] of [["root", "root"], ["ann", "clerk"]]) {
    await user.changes("New user", { name, password: "sécret" }, "add the user");
    await user.changes("Grant role", { role }, "grant the role", user.row(name));
  }
  await user.screenshot("users");
  await etcd("auth/enable", {});
  await page.goto(at("keys?prefix=shop/"));
  await page.getByRole("alert").waitFor();
  await user.fills("Sign in", { name: "ann", password: "sécret" });
  await user.follows("shop/open");
  await user.presses("Delete");
  await user.presses("Confirm");
  await user.sees("permission denied");
  await user.presses("Close");
  await page.goto(at("streams?stream=$all"));
  await user.sees("a user who has permission");
  await user.follows("Keys");
  await user.sees("permission denied");
  await user.fills("Sign in", { name: "root", password: "sécret" });
  await user.follows("Users and roles");
  await user.changes("Set password", { password: "another" }, "replace the password", user.row("root"));
  await user.sees("a user who has permission");
});
await stopDev();

const TLS = "req -x509 -newkey rsa:2048 -nodes -subj /CN=node -addext subjectAltName=IP:127.0.0.1 -keyout key.pem -out cert.pem";
execFileSync("openssl", TLS.split(" "), { cwd: directory, stdio: "ignore" });

await browserTest("with TLS, a watch survives failover, and the cluster page works without quorum", async ({ page, ...user }) => {
  const port = await freePorts();
  const peer = (number) => `http://127.0.0.1:${port + 10 + number}`;
  const member = (number) => start(
    `server --name m${number} --listen-client-urls http://127.0.0.1:${port + number},https://127.0.0.1:${port + 5 + number}
     --advertise-client-urls http://127.0.0.1:${port + number} --listen-peer-urls ${peer(number)} --initial-advertise-peer-urls ${peer(number)}
     --initial-cluster ${[0, 1, 2].map((one) => `m${one}=${peer(one)}`)} --cert-file cert.pem --key-file key.pem --console ${port + 20 + number}`,
    "ready to serve");
  const kills = await Promise.all([0, 1, 2].map(member));
  const statuses = await Promise.all([0, 1, 2].map((number) => http(port + number, "v3/maintenance/status", {})));
  const leader = statuses.findIndex((status) => status.leader === status.header.member_id);
  const [own, other] = [(leader + 1) % 3, (leader + 2) % 3];
  await page.goto(`https://127.0.0.1:${port + 20 + own}/#/keys?live=true`);
  await user.sees("Waiting for changes");
  await kills[leader]();
  const write = () => http(port + other, "v3/kv/put", { key: btoa("k"), value: btoa("afterwards") });
  await write().catch(write).catch(write);
  await user.sees("afterwards");
  await user.follows("Cluster");
  await user.sees("Degraded");
  kills[other]("SIGSTOP");
  await user.row(`m${other}`).getByText(/unresponsive|unreachable/).waitFor();
  await user.sees("1 of 3");
  await kills[other]();
  await page.reload();
  await user.sees("No quorum");
  await user.sees("has no leader");
  await user.screenshot("trouble");
  await kills[own]();
  await user.sees("This member is not responding");
});

await browserTest("an Event Store node has its own users", async ({ page, ...user }) => {
  const port = await freePorts();
  await start(`eventstore --mem-db --node-port ${port} --replication-port ${port + 1} --console ${port + 2} --certificate-file cert.pem
    --certificate-private-key-file key.pem --trusted-root-certificates-path cert.pem`, "serving the web console at");
  await page.goto(`https://127.0.0.1:${port + 2}/`);
  await user.fills("Sign in", { name: "admin", password: "wrong" });
  await user.sees("Authentication failed");
  await user.presses("Close");
  await user.fills("Sign in", { name: "admin", password: "changeit" });
  await user.sees("Healthy");
  await user.follows("Users and roles");
  await user.changes("New user", { name: "ann", password: "first" }, "add the user");
  await user.changes("Grant role", { role: "$ops" }, "grant the role", user.row("ann"));
  await user.changes("Set password", { password: "second" }, "replace the password", user.row("ann"));
  await user.follows("Cluster");
  await user.presses("Sign out admin");
  await user.fills("Sign in", { name: "ann", password: "second" });
  await user.sees("Healthy");
});

await browserTest("a balsa node requires its token", async ({ page, ...user }) => {
  const port = await freePorts();
  const env = { HTTP_SERVER_PORT: port, RAFT_SERVER_PORT: port + 1, RAFT_NODE_ID: "n", RAFT_VOLUME_DIR: "n", HTTP_TOKEN: "t", LOG_LEVEL: "info" };
  await start(`balsa --console=${port + 2}`, "serving the web console at", env);
  await page.goto(at("cluster", port + 2));
  await user.fills("Sign in", { password: "t" });
  await user.sees("Healthy");
  await user.follows("Keys");
  await user.changes("New key", { key: "a b", text: "1" }, "create a b");
  await user.follows("Keys");
  await user.follows("a b");
  await user.changes("Delete", {}, "delete a b");
  await user.sees("No keys have this prefix");
});

await browser.close();
