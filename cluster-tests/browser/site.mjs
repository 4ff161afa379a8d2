// What the browser looks at: a local cluster with data, single nodes, and a proxy that fails on command.

import { execFileSync, spawn } from "node:child_process";
import { once } from "node:events";
import { mkdtempSync, readFileSync, rmSync } from "node:fs";
import { createServer, get } from "node:http";
import { tmpdir } from "node:os";
import { join } from "node:path";
import { setTimeout as sleep } from "node:timers/promises";

export const scratch = mkdtempSync(join(tmpdir(), "holdfast-page-"));
const binary = process.env.HOLDFAST_BINARY;
const env = { PATH: process.env.PATH, HOME: scratch };
const children = [];

export function holdfast(args, input) {
  return execFileSync(binary, args, { env, input, cwd: scratch, encoding: "utf8", stdio: "pipe" });
}

// Runs a command until the end of the tests.
export function background(args) {
  children.push(spawn(binary, args, { env, cwd: scratch, stdio: ["ignore", "pipe", "ignore"] }));
  return children.at(-1);
}

export async function cleanUp() {
  const running = children.filter((child) => child.kill());
  await Promise.all(running.map((child) => once(child, "exit")));
  holdfast(["down"]);
  rmSync(scratch, { recursive: true });
}

export async function until(what, condition, withinMs = 30_000) {
  const end = performance.now() + withinMs;
  while (!(await condition())) {
    if (performance.now() > end) throw new Error(`not within ${withinMs} ms: ${what}`);
    await sleep(50);
  }
}

export function node(name) {
  return JSON.parse(holdfast(["ps", "-o", "json"])).nodes.find((it) => it.node === name);
}

// The CPU time of a process, from its user and system ticks of 10 ms (proc(5)).
export function cpuMs(pid) {
  const fields = readFileSync(`/proc/${pid}/stat`, "utf8").split(") ")[1].split(" ");
  return (Number(fields[11]) + Number(fields[12])) * 10;
}

export async function listen(server) {
  await once(server.listen(0, "127.0.0.1"), "listening");
  return `127.0.0.1:${server.address().port}`;
}

// Addresses at which nothing listens.
export async function freeAddresses(count) {
  const servers = Array.from({ length: count }, () => createServer());
  const addresses = await Promise.all(servers.map(listen));
  await Promise.all(servers.map((server) => once(server.close(), "close")));
  return addresses;
}

// Serves the page of a node below /ops/holdfast. A function in `fault` answers in the node's place.
export async function proxy(endpoint) {
  const state = { fault: null, strays: [] };
  const server = createServer((request, response) => {
    const [, query] = request.url.match(/^\/ops\/holdfast(\?.*|)$/) ?? [];
    if (query === undefined) state.strays.push(request.url);
    if (state.fault) return state.fault(response);
    get(`http://${endpoint}/${query ?? ""}`, (answer) => {
      answer.pipe(response.writeHead(answer.statusCode, answer.headers));
    }).on("error", () => response.writeHead(502).end());
  });
  state.url = `http://${await listen(server.unref())}/ops/holdfast`;
  return state;
}

// A master's first claim gives it a lease.
const leased = new Set();
export function claim(namespace, source, master) {
  const ttl = leased.has(namespace + master) ? [] : ["--ttl", "1h"];
  leased.add(namespace + master);
  holdfast(["changesource", "claim", "--namespace", namespace, "--as", master, ...ttl, "--", source]);
}

export async function lock(namespace, name, label, ...flags) {
  const where = ["--namespace", namespace];
  background(["lock", ...where, "--ttl", "1h", "--label", label, ...flags, name, "--", "sleep", "3600"]);
  const isListed = () => holdfast(["lock", "list", ...where, "-o", "json"]).includes(JSON.stringify(label));
  await until(`${label} asks for ${name}`, isListed);
}

// Stores records as the Buildbot plug-in does. Each is [class, name, key, value].
export function store(namespace, records) {
  const line = ([kind, name, key, json]) => JSON.stringify({ object: `holdfast.buildbot.${kind}/${name}`, key, json });
  holdfast(["state", "import", "--namespace", namespace, "--timeout", "5m", "-"], records.map(line).join("\n"));
}

export async function smallSite() {
  const sources = ["https://git.example.org/app.git", "https://git.example.org/docs.git", "svn-legacy"];
  for (const source of sources) claim("default", source, "master-a");
  for (const source of sources.slice(1)) {
    holdfast(["changesource", "release", "--force", source]);
    claim("default", source, "master-b");
  }
  await lock("default", "deploy", "release 4.2");
  await lock("default", "deploy", "hotfix");
  holdfast(["backup", "site.backup"]);
}

// 10,000 change sources on one database. The last master has died, and its 10 sources have no heir.
export function largeSite(namespace) {
  const [now, records] = [Date.now() / 1000, []];
  for (let nth = 0; nth <= 10; nth++) {
    const master = `master-${nth}`;
    const name = (_, at) => `https://git.example.org/repo-${String(nth * 999 + at).padStart(4, "0")}.git`;
    const change_sources = Array.from({ length: nth < 10 ? 999 : 10 }, name);
    if (nth < 10) claim(namespace, change_sources[0], master);
    else holdfast(["changesource", "claim", "--namespace", namespace, "--as", master, change_sources[0]]);
    const takeover = nth === 0 ? { from: "master-10", at: now - 180, what: "claims" } : null;
    const status = { layout: "shared", schedulers: ["all", "nightly"], change_sources, takeover };
    records.push(["Master", master, "status", status]);
    for (const source of change_sources) {
      const overdue_since = source.includes("5000") ? now - 720 : null;
      records.push(["Poll", source, "poll", { master, finished_at: now - 12, overdue_since, limit: 600 }]);
    }
  }
  store(namespace, records);
  holdfast(["master", "expire", "--namespace", namespace, "master-10"]);
}
