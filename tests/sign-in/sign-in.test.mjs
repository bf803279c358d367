// Signs in to real nodes through a real provider. The tests share one cluster, and run in order.

import assert from "node:assert/strict";
import { execFile, spawn } from "node:child_process";
import { randomBytes } from "node:crypto";
import { once } from "node:events";
import { mkdtempSync, readFileSync, rmSync, writeFileSync } from "node:fs";
import { createServer } from "node:net";
import { tmpdir } from "node:os";
import { join } from "node:path";
import { after, before, describe, test } from "node:test";
import { setTimeout as sleep } from "node:timers/promises";
import { promisify } from "node:util";
import { IdentityProvider, LONG_GROUP } from "./provider.mjs";

/** @typedef {{ zone: string, client?: string, peer?: string, process?: any, exited?: Promise<unknown> }} Node */

const BINARY = process.env.ANCHORHOLD_BINARY;
const directory = mkdtempSync(join(tmpdir(), "sign-in-"));
const options = { cwd: directory, env: { HOME: directory } };
const CA = "--issuer-ca-file=certs/ca.crt";
/** @type {Node[]} */
const nodes = ["a", "b", "c"].map((zone) => ({ zone }));
/** @type {IdentityProvider} */
let provider;

/** @type {(line: string, ...more: string[]) => Promise<any>} */
const run = async (line, ...more) => {
  const { stdout } = await promisify(execFile)(BINARY, [...line.split(" "), ...more, "-ojson"], options);
  return JSON.parse(stdout);
};

/** @type {typeof run} */
const admin = (line, ...more) => run(`${line} --endpoint=${nodes[0].client} --admin-key-file=admin.key`, ...more);

/** @param {string[]} flags */
const trust = (...flags) =>
  admin(
    `account issuer set app ${provider.url} --audience=anchorhold --role-claim=groups --groups-claim=groups`,
    "--role-map=AR editors=contributor",
    ...flags,
  );

/** @param {string} token */
const show = (token) => run(`token show --endpoint=${nodes[0].client} --api-key=${token}`);

/**
 * The subject that one node sees in a token, or the reason of its rejection. It does not retry.
 * @param {Node} node
 * @param {string} token
 */
async function who(node, token) {
  const response = await fetch(`http://${node.client}/anchorhold.admin.v1.ClusterService/WhoAmI`, {
    method: "POST",
    headers: { authorization: `Bearer ${token}`, "content-type": "application/json" },
    body: "{}",
  });
  const body = await response.json();
  return body.subject ?? body.reason;
}

/** @param {() => Promise<unknown>} check */
async function eventually(check) {
  const end = Date.now() + 120_000;
  for (;;) {
    try {
      return await check();
    } catch (error) {
      if (end < Date.now()) throw error;
      await sleep(300);
    }
  }
}

const healthy = () => eventually(() => admin("cluster status --check"));

/** @type {(node: Node, token: string) => Promise<unknown>} */
const accepts = (node, token) => eventually(async () => assert.equal(await who(node, token), "ann"));

/** @param {Node} node */
function start(node) {
  const line =
    `start --data-dir=${node.zone} --zone=${node.zone} --admin-key-file=admin.key --exit-with-stdin ` +
    `--client-address=${node.client} --peer-address=${node.peer} --http-address=127.0.0.1:0 ` +
    `--join=${nodes.map((it) => it.peer)} --log-filter=error --set=disk.ballast_bytes=0`;
  node.process = spawn(BINARY, line.split(" "), { ...options, stdio: ["pipe", "ignore", "inherit"] });
  node.exited = once(node.process, "exit");
}

/** @param {Node} node */
async function stop(node) {
  node.process?.kill();
  await node.exited;
}

async function chooseAddresses() {
  const held = [];
  for (const node of nodes) {
    for (const port of ["client", "peer"]) {
      const server = createServer().listen(0, "127.0.0.1");
      await once(server, "listening");
      node[port] = `127.0.0.1:${server.address().port}`;
      held.push(server);
    }
  }
  await Promise.all(held.map((server) => once(server.close(), "close")));
}

describe("sign-in", () => {
  before(async () => {
    await run("cert init");
    await run("cert issue op --host=127.0.0.1");
    const [cert, key, ca] = ["op.crt", "op.key", "ca.crt"].map((it) => readFileSync(join(directory, "certs", it)));
    provider = new IdentityProvider({ cert, key, ca });
    await provider.start();
    writeFileSync(join(directory, "admin.key"), `aha_${randomBytes(16).toString("hex")}\n`, { mode: 0o600 });
    await chooseAddresses();
    await run("init test --data-dir=a");
    nodes.forEach(start);
    await healthy();
    await admin("account create app");
  });

  after(async () => {
    await Promise.all(nodes.map(stop));
    provider?.stop();
    rmSync(directory, { recursive: true });
  });

  test("a private CA is named with its flag", async () => {
    const [without, given] = [await trust(), await trust(CA)];
    assert.equal(given.fetch_error, null);
    assert.match(without.fetch_error, /--issuer-ca-file/);
  });

  for (const alg of ["RS256", "PS256", "ES256", "EdDSA", "Ed25519"]) {
    test(`a token of ${alg} is accepted`, async () => {
      const { subject, role, groups } = await show(await provider.signIn({ alg }));
      assert.deepEqual([subject, role, groups], ["ann", "contributor", ["AR editors"]]);
    });
  }

  test("a dropped group is shown", async () => {
    assert.deepEqual((await show(await provider.signIn())).dropped_groups, [LONG_GROUP]);
  });

  for (const [kind, stderr] of [
    [{ alg: "ES512" }, /ES512/],
    [{ format: "opaque" }, /JWT/],
    [{ audience: "other" }, /`aud` "other"/],
    [{ dpop: true }, /--allow-bound-tokens/],
  ]) {
    test(`a token with ${JSON.stringify(kind)} is rejected with the cause`, async () => {
      await assert.rejects(show(await provider.signIn(kind)), { stderr });
    });
  }

  test("the issuer's settings can allow bound tokens", async () => {
    await trust(CA, "--allow-bound-tokens");
    await accepts(nodes[0], await provider.signIn({ dpop: true }));
  });

  test("a rolling restart during an outage keeps users signed in, and a withdrawn key out", async () => {
    const withdrawn = await provider.signIn();
    for (const node of nodes) await accepts(node, withdrawn);
    provider.rotate();
    const token = await provider.signIn();
    for (const node of nodes) await accepts(node, token);
    provider.fail();
    for (const node of nodes) {
      await stop(node);
      start(node);
      await healthy();
      assert.equal(await who(node, token), "ann");
      assert.equal(await who(node, withdrawn), "ISSUER_UNAVAILABLE");
    }
    await eventually(async () => {
      assert.match(String((await admin("cluster status")).notices), /cannot fetch the signing keys/);
      assert.equal((await admin("account issuer list app"))[0].fetch_errors.length, nodes.length);
    });
  });

  test("the nodes follow the provider when it is back", async () => {
    provider.rotate();
    const token = await provider.signIn();
    for (const node of nodes) await accepts(node, token);
    await eventually(async () => assert.equal((await admin("account issuer list app"))[0].fetch_errors, undefined));
  });
});
