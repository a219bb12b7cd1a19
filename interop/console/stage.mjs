// Members and a browser for `pages.mjs`.

import assert from "node:assert/strict";
import { execFileSync, spawn } from "node:child_process";
import { once } from "node:events";
import { mkdirSync, mkdtempSync, rmSync } from "node:fs";
import { createRequire } from "node:module";
import { createServer } from "node:net";
import { resolve } from "node:path";
import { test } from "node:test";
import { setTimeout as pause } from "node:timers/promises";
import { PAGE } from "./vendor.mjs";

const PATIENCE_MS = process.env.FROM_SOURCE ? 20_000 : 60_000;
export const [binary, packages, pictures] = process.argv.slice(2).map((path) => resolve(path));
mkdirSync(pictures, { recursive: true });
export const folder = mkdtempSync(`${pictures}/data-`);

const children = [];
process.on("exit", () => {
  children.forEach((child) => child.kill("SIGKILL"));
  rmSync(folder, { recursive: true, maxRetries: 5 });
});

export const browser = await createRequire(`${packages}/`)("playwright-core").chromium.launch({
  executablePath: execFileSync("sh", ["-c", "command -v chromium"], { encoding: "utf8" }).trim(),
  args: ["--disable-gpu", "--host-resolver-rules=MAP evil.example 127.0.0.1"],
});

/** The first of 30 free ports. */
export async function freePorts() {
  const base = 10_000 + 30 * Math.floor(Math.random() * 300);
  const isFree = (port) => new Promise((done) => {
    const server = createServer().on("error", () => done(false)).listen(port, () => server.close(() => done(true)));
  });
  return (await Promise.all(Array.from({ length: 30 }, (_, more) => isFree(base + more)))).every(Boolean) ? base : freePorts();
}

/** Starts `quorate`, and waits until it has said `ready`; gives what kills it, or sends another signal. */
export async function start(line, ready, env = {}) {
  const child = spawn(binary, line.split(/\s+/), { cwd: folder, env });
  children.push(child);
  let said = "";
  for (const stream of [child.stdout, child.stderr]) stream.on("data", (text) => (said += text)).unref();
  child.unref();
  for (const until = Date.now() + PATIENCE_MS; !said.includes(ready); await pause(50)) assert(child.exitCode === null && Date.now() < until, said);
  return (signal = "SIGKILL") => child.kill(signal) && signal === "SIGKILL" && once(child, "exit");
}

/** A request to a port for clients. */
export async function http(port, path, body, more) {
  const response = await fetch(`http://127.0.0.1:${port}/${path}`, { method: body ? "POST" : "GET", body: body && JSON.stringify(body), ...more });
  const text = await response.text();
  assert(response.ok, `${path}: ${response.status} ${text}`);
  return text && JSON.parse(text);
}

function person(page) {
  const dialog = page.getByRole("dialog");
  const who = {
    page,
    sees: (text) => page.getByText(text).filter({ visible: true }).first().waitFor(),
    row: (hasText) => page.getByRole("row").filter({ hasText }),
    follows: (name) => page.getByRole("link", { name, exact: true }).first().click(),
    presses: (name, within = page) => within.getByRole("button", { name, exact: true }).first().click(),
    async fills(title, fields, within) {
      await who.presses(title, within);
      for (const [name, text] of Object.entries(fields)) await dialog.locator(`[name=${name}]`).fill(text);
      if (Object.keys(fields).length) await dialog.locator(".primary").click();
    },
    async confirms(will) {
      await dialog.getByText(will).first().waitFor();
      await who.presses("Confirm");
      await dialog.waitFor({ state: "detached" });
    },
    changes: (title, fields, will, within) => who.fills(title, fields, within).then(() => who.confirms(will)),
    async pictures(name) {
      for (const [look, colorScheme, width] of [["narrow", "light", 380], ["dark", "dark", 1280], ["light", "light", 1280]]) {
        await page.emulateMedia({ colorScheme });
        await page.setViewportSize({ width, height: 860 });
        await page.screenshot({ path: `${pictures}/${name}-${look}.png` });
        assert(await page.evaluate(() => document.documentElement.scrollWidth <= innerWidth), `${name} is wider than a ${look} screen`);
      }
    },
  };
  return who;
}

/** A test with a browser of its own, in which no script may fail, nothing stored become markup, and nothing come from elsewhere. */
export const story = (name, run) =>
  test(name, async () => {
    const page = await browser.newPage({ ignoreHTTPSErrors: true });
    const faults = [];
    page.setDefaultTimeout(PATIENCE_MS);
    page.on("pageerror", (error) => faults.push(error.stack));
    page.on("console", (line) => line.type() === "error" && !/Failed to load resource|CORS policy|Opener-Policy/.test(line.text()) && faults.push(line.text()));
    page.on("request", (request) => /^https?:\/\/(127.0.0.1|evil.example):\d+\/(?!planted)/.test(request.url()) || faults.push(request.url()));
    // For work on the pages, without a build.
    if (process.env.FROM_SOURCE) await page.route(/\.(js|css)$/, (route) => route.fulfill({ path: PAGE + new URL(route.request().url()).pathname }));
    try {
      await run(person(page));
    } catch (error) {
      faults.push(error.stack, (await page.locator("body").innerText()).slice(-1500));
    }
    await page.close();
    assert(!faults.length, faults.join("\n"));
  });
