// A demo cluster of real processes, and a Chromium to open its console in.

import { type ChildProcess, execFile, spawn } from "node:child_process";
import { once } from "node:events";
import { existsSync, mkdtempSync, readFileSync, rmSync, writeFileSync } from "node:fs";
import { tmpdir } from "node:os";
import { delimiter, join } from "node:path";
import { promisify } from "node:util";
import { type Browser, chromium, type Page } from "playwright-core";

/** What `anchorhold demo -o json` prints. */
interface Description {
  nodes: { zone: string; client_address: string }[];
  console_url: string;
  data_dir: string;
  admin_key_file: string;
  api_key_file: string;
  localization?: { room?: { console_url: string; photo: string } };
}

export interface Demo extends Description {
  apiKey: string;
  adminKey: string;
  /** Runs a command against the demo, and returns its output. */
  run: (...command: string[]) => Promise<string>;
  /** Calls a method of `AnchorService` with the API key. */
  call: (method: string, request: object) => Promise<{ anchor: { id: string } }>;
  stop: () => Promise<void>;
}

export function binaryPath(): string {
  const binary = process.env.ANCHORHOLD_BINARY;
  if (!binary) throw new Error("set ANCHORHOLD_BINARY to the absolute path of an anchorhold binary");
  return binary;
}

/** Without `anchorsCsv` the demo has the airports and its room. `settings` are `KEY=VALUE`, for all nodes. */
export async function startDemo(anchorsCsv?: string, ...settings: string[]): Promise<Demo> {
  const binary = binaryPath();
  const directory = mkdtempSync(join(tmpdir(), "anchorhold-console-"));
  const [anchors, dataDir] = [join(directory, "anchors.csv"), join(directory, "data")];
  const flags = settings.map((it) => `--set=${it}`);
  if (anchorsCsv !== undefined) {
    writeFileSync(anchors, anchorsCsv);
    flags.push("--anchors", anchors);
  }
  // A run-time directory of its own keeps the demo apart from one that the user runs.
  const env = { PATH: process.env.PATH, XDG_RUNTIME_DIR: directory };
  const child = spawn(binary, ["demo", "-o", "json", "--data-dir", dataDir, ...flags], { env });
  const closed = once(child, "close");
  const stop = async (): Promise<void> => {
    child.kill("SIGINT");
    await closed.catch(() => undefined);
    rmSync(directory, { recursive: true, force: true, maxRetries: 5 });
  };
  const description = await describe(child).catch(async (error: unknown) => {
    await stop();
    throw error;
  });
  const key = (path: string): string => readFileSync(path, "utf8").trim();
  const run = async (...command: string[]): Promise<string> => (
    (await promisify(execFile)(binary, [...command, "--demo", dataDir], { env })).stdout.trim()
  );
  const apiKey = key(description.api_key_file);
  const call: Demo["call"] = async (method, request) => {
    const headers = { authorization: `Bearer ${apiKey}`, "content-type": "application/json" };
    const url = new URL(`/anchorhold.v1.AnchorService/${method}`, description.console_url);
    const response = await fetch(url, { method: "POST", headers, body: JSON.stringify(request) });
    if (!response.ok) throw new Error(await response.text());
    return await response.json() as { anchor: { id: string } };
  };
  return { ...description, apiKey, adminKey: key(description.admin_key_file), run, call, stop };
}

function describe(child: ChildProcess): Promise<Description> {
  return new Promise((resolve, reject) => {
    let [output, log] = ["", ""];
    child.stderr?.on("data", (chunk: Buffer) => (log += chunk.toString()));
    child.stdout?.on("data", (chunk: Buffer) => {
      output += chunk.toString();
      if (/(^\{.*|\n)\}\n$/.test(output)) resolve(JSON.parse(output) as Description);
    });
    child.on("error", reject).on("close", () => reject(new Error(`the demo ended:\n${log}`)));
  });
}

export function launchBrowser(...flags: string[]): Promise<Browser> {
  const candidates = (process.env.PATH ?? "").split(delimiter).flatMap((directory) => (
    ["chromium", "chromium-browser", "google-chrome"].map((name) => join(directory, name))
  ));
  const executablePath = process.env.CHROMIUM ?? candidates.find(existsSync);
  if (!executablePath) throw new Error("no Chromium on PATH: install it, or set CHROMIUM");
  const quiet = ["--disable-quic", "--no-first-run", "--disable-background-networking", "--disable-component-update", "--disable-sync"];
  return chromium.launch({ executablePath, args: ["--disable-gpu", ...quiet, ...flags] });
}

export async function signIn(page: Page, apiKey: string, adminKey: string): Promise<void> {
  await page.locator("#account-key").fill(apiKey);
  await page.locator("#admin-key").fill(adminKey);
  await page.keyboard.press("Enter");
}

export async function searchFor(page: Page, text: string): Promise<void> {
  await page.getByRole("searchbox").fill(text);
  await page.keyboard.press("Enter");
}

/** Waits until an element shows a text. A failure says what it showed instead. */
export async function shows(page: Page, selector: string, text: string | RegExp): Promise<void> {
  try {
    await page.locator(selector).filter({ hasText: text }).first().waitFor();
  } catch (cause) {
    const found = await page.locator(selector).allTextContents();
    throw new Error(`${selector} shows ${JSON.stringify(found)}, not ${String(text)}`, { cause });
  }
}

/** A small window without animations: the tests draw the map without a GPU. */
export const WINDOW = { viewport: { width: 900, height: 560 }, reducedMotion: "reduce" } as const;
