// Builds dist/. The same sources and lock file give the same bytes on every machine: versions are exact,
// and gzip comes from a JavaScript library, not from the machine's zlib.

import { existsSync, mkdirSync, readdirSync, readFileSync, rmSync, writeFileSync } from "node:fs";
import { buildSync } from "esbuild";
import { gzipSync } from "fflate";

interface Package {
  name: string;
  version: string;
  license?: string;
  dependencies?: Record<string, string>;
}

const INTRODUCTION = `The Anchorhold console is licensed under the Apache License 2.0. It includes the following work.

The outlines of the land are from Natural Earth (naturalearthdata.com), which is in the public domain,
as packaged by world-atlas.`;

function bundle(entry: string): Uint8Array {
  const { outputFiles = [] } = buildSync({
    entryPoints: [entry], bundle: true, minify: true, format: "esm", target: "es2023", write: false,
    // Served as it is, so that a change of the console does not rewrite this large file.
    alias: entry.endsWith(".ts") ? { "maplibre-gl": "./maplibre.js" } : {}, external: ["./maplibre.js"],
  });
  return outputFiles[0]?.contents ?? new Uint8Array();
}

function withoutSourceMap(path: string): Uint8Array {
  return Buffer.from(readFileSync(path, "utf8").replace(/\/\/# sourceMappingURL=.*\s*$/, ""));
}

function readPackage(directory: string): Package {
  return JSON.parse(readFileSync(`${directory}/package.json`, "utf8")) as Package;
}

/** The license of every package that the page depends on, directly or not. */
function licenses(): string {
  const directories = new Set<string>();
  const visit = (parent: string): void => {
    for (const name of Object.keys(readPackage(parent).dependencies ?? {})) {
      const nested = `${parent}/node_modules/${name}`;
      const directory = parent !== "." && existsSync(nested) ? nested : `node_modules/${name}`;
      if (name.startsWith("@types/") || directories.has(directory)) continue;
      directories.add(directory);
      visit(directory);
    }
  };
  visit(".");
  const notices = [...directories].sort().map((directory) => {
    const { name, version, license = "see below" } = readPackage(directory);
    return `${name} ${version} (${license})\n\n${noticeOf(directory)}`;
  });
  const apache = `Apache License 2.0, as named above\n\n${readFileSync("../LICENSE", "utf8").trim()}`;
  return `${[INTRODUCTION, ...notices, apache].join(`\n\n${"=".repeat(80)}\n`).replaceAll("\r\n", "\n")}\n`;
}

/** Some packages have no license file, and keep the notice in their README or at the top of each source file. */
function noticeOf(directory: string): string {
  const read = (path: string): string => readFileSync(`${directory}/${path}`, "utf8");
  const files = readdirSync(directory).sort().filter((it) => /^(licen[cs]e|notice)/i.test(it));
  if (files.length > 0) return files.map((it) => read(it).trim()).join("\n\n");
  const sources = ["dist/esm/index.js", "dist/esm/wire/varint.js"].filter((it) => existsSync(`${directory}/${it}`));
  const headers = sources.map((it) => /^(\/\/.*\n)+/.exec(read(it))?.[0].replace(/^\/\/ ?/gm, "") ?? "");
  const notice = headers.join("\n").trim() || /^#+ Licen[cs]e[^]*/im.exec(read("README.md"))?.[0].trim();
  if (!notice) throw new Error(`${directory} has no license notice`);
  return notice;
}

const compressed = {
  "console.js": bundle("src/main.ts"),
  "console.css": bundle("src/console.css"),
  "maplibre.js": withoutSourceMap("node_modules/maplibre-gl/dist/maplibre-gl.mjs"),
  "maplibre-worker.js": withoutSourceMap("node_modules/maplibre-gl/dist/maplibre-gl-worker.mjs"),
  "land.json": readFileSync("node_modules/world-atlas/land-50m.json"),
};
const notices = licenses();
rmSync("dist", { recursive: true, force: true });
mkdirSync("dist");
for (const [name, content] of Object.entries(compressed)) {
  writeFileSync(`dist/${name}.gz`, gzipSync(content, { level: 9, mtime: 0 }));
}
for (const name of ["index.html", "icon.svg"]) writeFileSync(`dist/${name}`, readFileSync(`src/${name}`));
writeFileSync("dist/licenses.txt", notices);
