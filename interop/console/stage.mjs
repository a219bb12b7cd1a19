// The test fixture for `pages.mjs`: it starts members and a browser.

import assert from "node:assert/strict";
import { execFileSync, spawn } from "node:child_process";
import { once } from "node:events";
import { mkdirSync, mkdtempSync, rmSync } from "node:fs";
import { createRequire } from "node:module";
import { createServer } from "node:net";
import { resolve } from "node:path";
import { test } from "node:test";
import { setTimeout as sleep } from "node:timers/promises";
import { PAGE } from "./vendor.mjs";

const TIMEOUT_MS = process.env.FROM_SOURCE ? 20_000 : 60_000;
export const [binary, packages, screenshotDir] = process.argv.slice(2).map((path) => resolve(path));
mkdirSync(screenshotDir, { recursive: true });
export const directory = mkdtempSync(`${screenshotDir}/data-`);

const children = [];
process.on("exit", () => {
  children.forEach((child) => child.kill("SIGKILL"));
  rmSync(directory, { recursive: true, maxRetries: 5 });
});

export const browser = await createRequire(`${packages}/`)("playwright-core").chromium.launch({
  executablePath: execFileSync("sh", ["-c", "command -v chromium"], { encoding: "utf8" }).trim(),
  args: ["--disable-gpu", "--host-resolver-rules=MAP evil.example 127.0.0.1"],
});

/** Returns the first of 30 consecutive free ports. */
export async function freePorts() {
  const base = 10_000 + 30 * Math.floor(Math.random() * 300);
  const isFree = (port) => new Promise((done) => {
    const server = createServer().on("error", () => done(false)).listen(port, () => server.close(() => done(true)));
  });
  return (await Promise.all(Array.from({ length: 30 }, (_, more) => isFree(base + more)))).every(Boolean) ? base : freePorts();
}

/**
 * Starts `quorate` and waits until its output contains `ready`. Returns a function that sends it a signal,
 * SIGKILL by default.
 */
export async function start(line, ready, env = {}) {
  const child = spawn(binary, line.split(/\s+/), { cwd: directory, env });
  children.push(child);
  let output = "";
  for (const stream of [child.stdout, child.stderr]) stream.on("data", (text) => (output += text)).unref();
  child.unref();
  for (const until = Date.now() + TIMEOUT_MS; !output.includes(ready); await sleep(50)) assert(child.exitCode === null && Date.now() < until, output);
  return (signal = "SIGKILL") => child.kill(signal) && signal === "SIGKILL" && once(child, "exit");
}

/** Sends a request to a client port. */
export async function http(port, path, body, more) {
  const response = await fetch(`http://127.0.0.1:${port}/${path}`, { method: body ? "POST" : "GET", body: body && JSON.stringify(body), ...more });
  const text = await response.text();
  assert(response.ok, `${path}: ${response.status} ${text}`);
  return text && JSON.parse(text);
}

function createUser(page) {
  const dialog = page.getByRole("dialog");
  const user = {
    page,
    sees: (text) => page.getByText(text).filter({ visible: true }).first().waitFor(),
    row: (hasText) => page.getByRole("row").filter({ hasText }),
    follows: (name) => page.getByRole("link", { name, exact: true }).first().click(),
    presses: (name, within = page) => within.getByRole("button", { name, exact: true }).first().click(),
    async fills(title, fields, within) {
      await user.presses(title, within);
      for (const [name, text] of Object.entries(fields)) await dialog.locator(`[name=${name}]`).fill(text);
      if (Object.keys(fields).length) await dialog.locator(".primary").click();
    },
    async confirms(effect) {
      await dialog.getByText(effect).first().waitFor();
      await user.presses("Confirm");
      await dialog.waitFor({ state: "detached" });
    },
    changes: (title, fields, effect, within) => user.fills(title, fields, within).then(() => user.confirms(effect)),
    async screenshot(name) {
      for (const [variant, colorScheme, width] of [["narrow", "light", 380], ["dark", "dark", 1280], ["light", "light", 1280]]) {
        await page.emulateMedia({ colorScheme });
        await page.setViewportSize({ width, height: 860 });
        await page.screenshot({ path: `${screenshotDir}/${name}-${variant}.png` });
        assert(await page.evaluate(() => document.documentElement.scrollWidth <= innerWidth), `${name} is wider than a ${variant} screen`);
      }
    },
  };
  return user;
}

/**
 * Runs a test in its own browser page. The test fails if a script throws, stored data is rendered as markup,
 * or the page loads anything from another host.
 */
export const browserTest = (name, run) =>
  test(name, async () => {
    const page = await browser.newPage({ ignoreHTTPSErrors: true });
    const faults = [];
    page.setDefaultTimeout(TIMEOUT_MS);
    page.on("pageerror", (error) => faults.push(error.stack));
    page.on("console", (line) => line.type() === "error" && !/Failed to load resource|CORS policy|Opener-Policy/.test(line.text()) && faults.push(line.text()));
    page.on("request", (request) => /^https?:\/\/(127.0.0.1|evil.example):\d+\/(?!planted)/.test(request.url()) || faults.push(request.url()));
    // Serve the pages from the source tree, so that they can be edited without a rebuild.
    if (process.env.FROM_SOURCE) await page.route(/\.(js|css)$/, (route) => route.fulfill({ path: PAGE + new URL(route.request().url()).pathname }));
    try {
      await run(createUser(page));
    } catch (error) {
      faults.push(error.stack, (await page.locator("body").innerText()).slice(-1500));
    }
    await page.close();
    assert(!faults.length, faults.join("\n"));
  });
