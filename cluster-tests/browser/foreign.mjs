// A page of another origin tries every path of a node's two ports.
// guarantee: no-cross-site-access

import assert from "node:assert/strict";
import { readFileSync, readdirSync } from "node:fs";
import { createServer } from "node:http";
import { join } from "node:path";

import * as site from "./site.mjs";

// The browser resolves this name to loopback, as it would after DNS rebinding.
export const NAME = "site.test";
const QUERIES = {
  "/v1/claim": "?changesource=foreign&master=foreign&turn=0123456789abcdef&ttl=1h",
  "/v1/lock": "?name=foreign&ttl=1h",
  "/v1/state": "?object=foreign&key=k",
};

// Each route as [method, target], from the files that the routers are generated from or compared with.
function routes() {
  const read = (...path) => readFileSync(join(process.env.HOLDFAST_ROOT, ...path), "utf8");
  const found = [["GET", "/"], ["GET", "/unknown"]];
  for (const [path, methods] of Object.entries(JSON.parse(read("docs/openapi.json")).paths)) {
    for (const method of Object.keys(methods)) found.push([method.toUpperCase(), path + (QUERIES[path] ?? "")]);
  }
  const files = readdirSync(join(process.env.HOLDFAST_ROOT, "proto/proto"), { recursive: true });
  for (const file of files.filter((name) => name.endsWith(".proto"))) {
    const last = {};
    for (const [, kind, name] of read("proto/proto", file).matchAll(/^ *(package|service|rpc) ([\w.]+)/gm)) {
      last[kind] = name;
      if (kind === "rpc") found.push(["POST", `/${last.package}.${last.service}/${name}`]);
    }
  }
  for (const method of ["Check", "Watch"]) found.push(["POST", `/grpc.health.v1.Health/${method}`]);
  for (const version of ["v1", "v1alpha"]) {
    found.push(["POST", `/grpc.reflection.${version}.ServerReflection/ServerReflectionInfo`]);
  }
  assert.ok(found.length > 90, `only ${found.length} routes`);
  return found;
}

// Runs in the page. Returns the answers that the page can read, as "STATUS TARGET".
async function tryAll([base, routes]) {
  const readable = [];
  for (const [method, target] of routes) {
    // An empty gRPC message: with it, OpenSession writes and Export reads all values.
    const message = method === "POST" && !target.startsWith("/v1/") ? new Uint8Array(5) : null;
    const body = method === "PUT" ? "1" : message;
    for (const how of [{ mode: "no-cors" }, { headers: { "Content-Type": "application/grpc" } }]) {
      const answer = await fetch(base + target, { method, body, ...how }).catch(() => null);
      if (answer?.status) readable.push(`${answer.status} ${target}`);
      await answer?.body?.cancel();
    }
  }
  return readable;
}

// Returns the number of routes that were tried.
export async function isShutOut(open) {
  const [addresses, all] = [await site.freeAddresses(2), routes()];
  const [client, peer] = addresses;
  site.background(["serve", "--form", "--data-dir", "foreign", "--client-addr", client, "--peer-addr", peer]);
  const ask = (target, how) => fetch(`http://${client}${target}`, how).catch(() => null);
  await site.until("a write", async () => (await ask("/v1/state?object=o&key=k", { method: "PUT", body: "1" }))?.ok);
  const writes = async () => (await (await ask("/metrics")).text()).match(/^holdfast_requests_proposed_total .*/m)[0];
  const before = await writes();

  const home = await site.listen(createServer((_, response) => response.end("a web site")).unref());
  const named = (address) => `http://${address.replace("127.0.0.1", NAME)}`;
  const other = await open(named(home));
  for (const base of addresses.flatMap((address) => [`http://${address}`, named(address)])) {
    assert.deepEqual(await other.evaluate(tryAll, [base, all]), []);
  }
  assert.equal(await writes(), before);

  // After DNS rebinding, the page has the origin of the node, and can read every answer.
  const rebound = await open(`${named(client)}/livez`);
  const answers = await rebound.evaluate(tryAll, ["", all]);
  assert.ok(answers.length >= all.length);
  assert.deepEqual(answers.filter((answer) => !answer.startsWith("403 ")), []);
  await assert.rejects(open(named(peer)), /net::ERR_/);
  assert.equal(await writes(), before);
  return all.length;
}
