// The console's vendored libraries. `node vendor.mjs DIR` regenerates them from the packages installed in
// DIR.

import { readFileSync, writeFileSync } from "node:fs";
import { fileURLToPath } from "node:url";

export const PAGE = fileURLToPath(new URL("../../crates/api/console/src/page", import.meta.url));

const PACKAGES = {
  preact: { "preact.js": "dist/preact.mjs", "hooks.js": "hooks/dist/hooks.mjs" },
  htm: { "htm.js": "dist/htm.mjs" },
  uplot: { "uplot.js": "dist/uPlot.iife.min.js", "uplot.css": "dist/uPlot.min.css" },
  "@dagrejs/dagre": { "dagre.js": "dist/dagre.esm.js" },
  "@noble/secp256k1": { "secp256k1.js": "index.js" },
  "@noble/hashes": { "sha3.js": "sha3.js", "utils.js": "utils.js" },
};

/** Returns the expected content of each file in `vendor/`. */
export function vendoredFiles(directory) {
  const files = { "LICENSES.txt": "Files of npm packages as they are, but that hooks.js imports preact by its path.\n" };
  for (const [name, paths] of Object.entries(PACKAGES)) {
    const read = (path) => readFileSync(`${directory}/node_modules/${name}/${path}`, "utf8");
    for (const [copy, path] of Object.entries(paths)) files[copy] = read(path).replace('from"preact"', 'from"./preact.js"');
    const { version, license } = JSON.parse(read("package.json"));
    files["LICENSES.txt"] += `\n==== ${name} ${version} (${license}): ${Object.keys(paths).join(", ")}\n\n${read("LICENSE")}`;
  }
  return files;
}

if (process.argv[1] === fileURLToPath(import.meta.url)) {
  for (const [name, text] of Object.entries(vendoredFiles(process.argv[2]))) writeFileSync(`${PAGE}/vendor/${name}`, text);
}
