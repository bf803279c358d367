// The TypeScript SDK's part of queries.py. It reads a line of calls, and writes a line with their answers and its CPU time.
// Arguments: the folder of the built SDK, and the nodes' addresses.

import { createInterface } from "node:readline";
import { pathToFileURL } from "node:url";

const [sdk, ...addresses] = process.argv.slice(2);
const { Client } = await import(pathToFileURL(`${sdk}/dist/index.js`));

const asset = (anchor) => Number(anchor.properties.asset);

async function ask(client, method, requests, isPaged) {
  const [request] = requests;
  const assets = [];
  switch (method) {
    case "GetAnchor":
      return [asset(await client.getAnchor(request.id))];
    case "BatchGetAnchors":
      for (const part of requests) assets.push(...(await client.call(method, part)).results.map((it) => asset(it.anchor)));
      return assets;
    case "ListAnchors":
      if (!isPaged) return (await client.listAnchorsPage(request)).anchors.map(asset);
      for await (const anchor of client.listAnchors(request)) assets.push(asset(anchor));
      return assets;
    case "Locate":
      return (await client.locate(request)).map((it) => asset(it.anchor));
    case "Watch":
      for await (const response of client.watch(request)) {
        assets.push(...response.events.map((it) => asset(it.anchor)));
        if (!response.existingPending) break;
      }
      return assets;
    case "CountAnchors": {
      const { count, groups } = await client.countAnchors(request);
      return groups.size === 0 ? { "": count } : Object.fromEntries([...groups].map(([key, it]) => [key, it.count]));
    }
    case "GetFeatureMap":
      return Buffer.from((await client.call(method, request)).featureMap.content, "base64").length;
    default:
      for (const part of requests) await client.call(method, part);
      return null;
  }
}

let clients;
for await (const line of createInterface({ input: process.stdin })) {
  const { key, calls } = JSON.parse(line);
  clients ??= addresses.map((it) => new Client({ endpoints: `http://${it}`, token: key }));
  const [answers, start] = [[], process.cpuUsage()];
  for (const [index, call] of calls.entries()) answers.push(await ask(clients[index % clients.length], ...call));
  const { user, system } = process.cpuUsage(start);
  console.log(JSON.stringify({ answers, cpuS: (user + system) / 1e6 }));
}
