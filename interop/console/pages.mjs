// Every page of the console, as a person uses it: node pages.mjs BINARY FOLDER_WITH_PACKAGES FOLDER_FOR_PICTURES

import assert from "node:assert/strict";
import { execFileSync } from "node:child_process";
import { randomUUID } from "node:crypto";
import { readFileSync } from "node:fs";
import { test } from "node:test";
import { pathToFileURL } from "node:url";
import { browser, folder, freePorts, http, packages, start, story } from "./stage.mjs";
import { PAGE, copies } from "./vendor.mjs";

const MARKUP = "<img src=planted onerror=alert(1)>";
const base = await freePorts();
const stopDev = await start(`dev --data-dir dev --port-base ${base}`, "Console: ");
const at = (page, port = base + 5) => `http://127.0.0.1:${port}/#/${page}`;
const etcd = (call, message) => http(base, `v3/${call}`, message);
const put = (key, value, lease) => etcd("kv/put", { key: btoa(key), value: btoa(value), lease });
const get = async (key) => (await etcd("kv/range", { key: btoa(key) })).kvs?.map(({ value }) => atob(value))[0];

await test("the copies of libraries are those of their packages", () => {
  for (const [name, text] of Object.entries(copies(packages))) assert(readFileSync(`${PAGE}/vendor/${name}`, "utf8") === text, name);
});

await story("keys are browsed, watched, edited and restored", async ({ page, ...who }) => {
  for (const replicas of [1, 2, 3]) await put("shop/config", `{"replicas":${replicas},"id":9007199254740993,"regions":["north","west"]}`);
  await Promise.all(Array.from({ length: 150 }, (_, number) => put(`shop/orders/${1000 + number}`, "paid")));
  await put("shop/prices/tea", "4");
  await page.goto(at("keys"));
  await who.follows("shop/");
  await who.sees("shop/prices/");
  await who.presses("Watch");
  await who.sees("Waiting for changes");
  await put(`shop/${MARKUP}`, MARKUP);
  await who.sees(`shop/${MARKUP}`);
  await who.pictures("keys");
  await who.follows("shop/orders/");
  await who.presses("Next page");
  await who.sees("shop/orders/1149");
  await page.goto(at("keys?key=shop/config"));
  await who.sees('"id": 9007199254740993');
  await who.sees('"replicas":1');
  await who.pictures("key");
  await who.fills("Edit", { text: '{"replicas":5}' });
  await who.sees("This will replace");
  await who.pictures("change");
  assert.match(await get("shop/config"), /"replicas":3/);
  await put("shop/config", "of another");
  await who.presses("Confirm");
  await who.sees("changed meanwhile");
  await page.keyboard.press("Escape");
  await who.sees("of another");
  await who.changes("Edit", { text: "mine" }, "replace the value");
  assert.equal(await get("shop/config"), "mine");
  await who.row('"replicas":1').getByRole("link").click();
  await who.changes("Restore", {}, "replace the value");
  assert.match(await get("shop/config"), /"replicas":1/);
  await who.changes("Delete", {}, "This will delete");
  assert.equal(await get("shop/config"), undefined);
});

await story("binary, huge and compacted values", async ({ page, ...who }) => {
  await put("\xff\0\\", "\0\xfe");
  await put("huge", "small");
  await etcd("kv/compaction", { revision: (await put("huge", "x".repeat(1_400_000))).header.revision });
  await page.goto(at("keys"));
  await who.follows("\\xff\\x00\\x5c");
  await who.sees("00 fe");
  await who.changes("Edit", { text: "00 ff 80" }, "replace the value");
  assert.equal(await get("\xff\0\\"), "\0\xff\x80");
  await page.goto(at("keys?key=huge"));
  await who.sees("only its beginning is shown");
  await who.sees("were compacted");
  const [download] = await Promise.all([page.waitForEvent("download"), who.presses("Download")]);
  assert.equal(readFileSync(await download.path()).length, 1_400_000);
});

await story("a key of the tree is made by the keyboard alone, and watched", async ({ page, ...who }) => {
  const keys = async (line) => { for (const key of line.split(" ")) await page.keyboard.press(key); };
  await page.goto(at("cluster"));
  await who.sees("Members");
  await keys("3");
  await who.sees("No key begins");
  await keys("/ Shift+Tab Enter d / k Tab v Tab Tab Tab Enter");
  await who.sees("This will create");
  await keys("Tab Tab Tab Tab Enter");
  await who.changes("Edit", { text: "ä & b" }, "replace the value");
  assert.equal((await http(base + 2, "v2/keys/d/k")).node.value, "ä & b");
  await who.follows("d/");
  await who.presses("Watch");
  await who.sees("Waiting for changes");
  await http(base + 2, "v2/keys/d/other?value=came", undefined, { method: "PUT" });
  await who.sees("came");
});

await story("a lock is taken from who holds it", async ({ page, ...who }) => {
  for (const id of [0x7fffffffffffff01n, 0xbeefn]) {
    await etcd("lease/grant", { ID: String(id), TTL: 900 });
    await put(`locks/backup/${id.toString(16)}`, "", String(id));
  }
  await page.goto(at("leases"));
  await who.sees("2 leases");
  await who.pictures("leases");
  await who.changes("Release", {}, "revoke the lease 7fffffffffffff01 and delete its 1 key");
  await who.row("Release").getByText("beef").waitFor();
});

await story("streams are followed, and parked events replayed", async ({ page, ...who }) => {
  const headers = { "content-type": "application/vnd.eventstore.events+json" };
  const event = (eventType) => ({ eventId: randomUUID(), eventType, data: { note: MARKUP }, metadata: { by: "till" } });
  const append = (...types) => http(base + 4, "streams/orders-1", types.map(event), { headers });
  await append("Opened", ...Array(58).fill("ItemAdded"), MARKUP);
  await page.goto(at("streams"));
  await who.follows("orders-1");
  await who.presses("Older");
  await who.follows("Opened");
  await who.sees('"by": "till"');
  await who.follows("orders-1");
  await who.presses("Follow");
  await who.sees(MARKUP);
  await who.changes("Append", { type: "Paid" }, "append an event");
  await who.sees("Paid");
  await who.pictures("stream");
  await page.goto(at("streams?stream=$all&live=true"));
  await who.sees("Paid");
  await append("Shipped");
  await who.sees("Shipped");
  const link = { "content-type": "application/octet-stream", "es-eventtype": "$>" };
  await http(base + 4, "streams/picked", {}, { body: "7@orders-1", headers: link });
  await who.sees("picked links to 7 of orders-1");
  await who.follows("Streams");
  await who.sees("Newest first");
  await who.follows("picked");

  const group = "subscriptions/orders-1/billing";
  await http(base + 4, group, {}, { method: "PUT" });
  const { entries } = await http(base + 4, `${group}/2?embed=rich`);
  await http(base + 4, `${group}/nack?action=park&ids=${entries.map(({ eventId }) => eventId)}`, {});
  await who.follows("Groups");
  await who.row("billing").getByText(/^60$/).waitFor();
  await who.follows("billing");
  await who.sees("Opened");
  await who.pictures("group");
  await who.changes("Replay", {}, "2 events");
  assert.equal((await http(base + 4, `${group}/1?embed=rich`)).entries[0].eventNumber < 2, true);
  await who.changes("Delete", {}, "delete the group billing");
  await who.sees("There is no subscription group");
});

await story("projections say why they are faulted, and are stopped", async ({ page, ...who }) => {
  await http(base + 4, "streams/projected", {}, { headers: { "content-type": "application/json", "es-eventtype": "Came" } });
  for (const [name, does] of [["sound", ""], ["broken", `throw new Error("${MARKUP}")`]]) {
    await http(base + 4, `projections/continuous?name=${name}`, {}, { body: `fromStream("projected").when({ $any() { ${does} } })` });
  }
  await page.goto(at("projections"));
  await who.row("Faulted").getByText(MARKUP).waitFor();
  await who.pictures("projections");
  await who.changes("Stop", {}, "stop sound", who.row("sound"));
  await who.changes("Start", {}, "let sound go on", who.row("sound"));
  await who.row("sound").getByText("Running").waitFor();
});

/** A workflow under way, a process that waits, a cron and an executor that is not approved; gives the keys. */
async function fillColony() {
  const library = (path) => import(pathToFileURL(`${packages}/node_modules/@noble/${path}`));
  const [{ signAsync }, { sha3_256 }] = [await library("secp256k1/index.js"), await library("hashes/sha3.js")];
  const [key, ownerKey] = [/S_PRVKEY=(.*)/, /COLONY_PRVKEY=(.*)/].map((line) => readFileSync(`${folder}/dev/colonies.env`, "utf8").match(line)[1]);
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

await story("a colony is open to its members, whose keys stay in the page", async ({ page, ...who }) => {
  const keys = await fillColony();
  let sent = "";
  page.on("request", (request) => (sent += JSON.stringify([request.url(), request.headers(), atob(request.postDataJSON()?.payload ?? "")])));
  await page.goto(at("colonies"));
  await who.fills("Open a colony", { name: "dev", key: "12".repeat(32) });
  await who.sees(/not a member/i);
  await who.presses("Close");
  await who.fills("Open a colony", { name: "dev", ...keys });
  await who.sees(MARKUP);
  await who.pictures("processes");
  await who.row(MARKUP).getByRole("link").click();
  await who.changes("Cancel process", {}, "cancel this process");
  await who.sees("cancelled");
  await page.goto(at("colonies?view=workflows&state=running"));
  await who.row("fetch").getByRole("link").click();
  await who.sees("publish");
  assert.equal(await page.locator(".graph path").count(), 7);
  await who.pictures("workflow");
  await page.locator(".graph a", { hasText: "fetch" }).click();
  await who.sees("12 files");
  await who.sees("began to fetch");
  await who.pictures("process");
  await page.goBack();
  await who.changes("Cancel workflow", {}, "cancel all processes");
  await who.sees("cancelled");
  await who.follows("Logs");
  await who.sees(`began to resize ${MARKUP}`);
  await who.follows("Executors");
  await who.changes("Approve", {}, "let gpu-1");
  await who.row("gpu-1").getByText("approved").waitFor();
  await who.row("dev-executor").getByRole("link").click();
  await who.sees("began to fetch");
  await who.follows("Crons");
  await who.changes("Run now", {}, "start the workflow");
  await who.row("nightly").getByRole("link").waitFor();
  await who.changes("Remove", {}, "remove the cron");
  await who.sees("There are none");
  sent += await page.evaluate(() => JSON.stringify([localStorage, sessionStorage, document.cookie]));
  assert(!sent.includes(keys.key) && !sent.includes(keys.ownerKey));
});

await story("the cluster has curves and alarms", async ({ page, ...who }) => {
  await page.goto(at("cluster"));
  await who.sees("Healthy");
  await who.row(/m3.*MiB\d+\.\d+\.\d+/).waitFor();
  await page.locator("canvas").nth(5).waitFor();
  await who.pictures("cluster");
  await etcd("maintenance/alarm", { action: "ACTIVATE", alarm: "CORRUPT", memberID: (await etcd("maintenance/status", {})).leader });
  await who.changes("Disarm", {}, "take back the alarm CORRUPT");
  await who.sees("Healthy");
});

await story("another site changes nothing", async ({ page }) => {
  assert.equal((await page.goto(`http://evil.example:${base + 5}/`)).status(), 421);
  await page.goto(`http://127.0.0.1:${base}/version`);
  for (const how of [{ mode: "no-cors" }, { headers: { "quorate-console": "1" } }]) {
    const forge = ([url, how]) => fetch(url, { method: "POST", body: `{"key":"${btoa("forged")}","value":"AA=="}`, ...how }).catch(() => {});
    await page.evaluate(forge, [`http://127.0.0.1:${base + 5}/api/etcd3/v3/kv/put`, how]);
  }
  assert.equal(await get("forged"), undefined);
});

await story("users are made, and then see what is theirs", async ({ page, ...who }) => {
  await put("shop/open", "yes");
  await page.goto(at("users"));
  await who.changes("New role", { name: "clerk" }, "add the role");
  await who.changes("Grant right", { prefix: "shop/" }, "read keys that begin with shop/");
  await who.changes("Grant right", { prefix: "" }, "read all keys");
  await who.changes("Revoke", {}, "the right to read all keys", page.locator("td div", { hasText: "all keys" }));
  for (const [name, role] of [["root", "root"], ["ann", "clerk"]]) {
    await who.changes("New user", { name, password: "sécret" }, "add the user");
    await who.changes("Grant role", { role }, "all rights", who.row(name));
  }
  await who.pictures("users");
  await etcd("auth/enable", {});
  await page.goto(at("keys?prefix=shop/"));
  await page.getByRole("alert").waitFor();
  await who.fills("Sign in", { name: "ann", password: "sécret" });
  await who.follows("shop/open");
  await who.presses("Delete");
  await who.presses("Confirm");
  await who.sees("permission denied");
  await who.presses("Close");
  await page.goto(at("streams?stream=$all"));
  await who.sees("needs a user who has the right");
  await who.follows("Keys");
  await who.sees("permission denied");
  await who.fills("Sign in", { name: "root", password: "sécret" });
  await who.follows("Users and roles");
  await who.changes("Set password", { password: "another" }, "replace the password", who.row("root"));
  await who.sees("needs a user who has the right");
});
await stopDev();

const TLS = "req -x509 -newkey rsa:2048 -nodes -subj /CN=node -addext subjectAltName=IP:127.0.0.1 -keyout key.pem -out cert.pem";
execFileSync("openssl", TLS.split(" "), { cwd: folder, stdio: "ignore" });

await story("with TLS, a watch outlives the leader, and the cluster is seen without a majority", async ({ page, ...who }) => {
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
  await who.sees("Waiting for changes");
  await kills[leader]();
  const write = () => http(port + other, "v3/kv/put", { key: btoa("k"), value: btoa("afterwards") });
  await write().catch(write).catch(write);
  await who.sees("afterwards");
  await who.follows("Cluster");
  await who.sees("Needs care");
  kills[other]("SIGSTOP");
  await who.row(`m${other}`).getByText(/silent|not reached/).waitFor();
  await who.sees("1 of 3");
  await kills[other]();
  await page.reload();
  await who.sees("No majority");
  await who.sees("knows no leader");
  await who.pictures("trouble");
  await kills[own]();
  await who.sees("This member does not answer");
});

await story("a node of Event Store has its own users", async ({ page, ...who }) => {
  const port = await freePorts();
  await start(`eventstore --mem-db --node-port ${port} --replication-port ${port + 1} --console ${port + 2} --certificate-file cert.pem
    --certificate-private-key-file key.pem --trusted-root-certificates-path cert.pem`, "the console is at");
  await page.goto(`https://127.0.0.1:${port + 2}/`);
  await who.fills("Sign in", { name: "admin", password: "wrong" });
  await who.sees("not accepted");
  await who.presses("Close");
  await who.fills("Sign in", { name: "admin", password: "changeit" });
  await who.sees("Healthy");
  await who.follows("Users and roles");
  await who.changes("New user", { name: "ann", password: "first" }, "add the user");
  await who.changes("Grant role", { role: "$ops" }, "all rights", who.row("ann"));
  await who.changes("Set password", { password: "second" }, "replace the password", who.row("ann"));
  await who.follows("Cluster");
  await who.presses("Sign out admin");
  await who.fills("Sign in", { name: "ann", password: "second" });
  await who.sees("Healthy");
});

await story("a node of balsa wants its token", async ({ page, ...who }) => {
  const port = await freePorts();
  const env = { HTTP_SERVER_PORT: port, RAFT_SERVER_PORT: port + 1, RAFT_NODE_ID: "n", RAFT_VOLUME_DIR: "n", HTTP_TOKEN: "t", LOG_LEVEL: "info" };
  await start(`balsa --console=${port + 2}`, "the console is at", env);
  await page.goto(at("cluster", port + 2));
  await who.fills("Sign in", { password: "t" });
  await who.sees("Healthy");
  await who.follows("Keys");
  await who.changes("New key", { key: "a b", text: "1" }, "create a b");
  await who.follows("Keys");
  await who.follows("a b");
  await who.changes("Delete", {}, "delete a b");
  await who.sees("No key begins");
});

await browser.close();
