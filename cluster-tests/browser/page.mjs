// The status page in Chromium, and a foreign page beside it. scripts/dev/test-page runs this file.
// guarantee: status-without-quorum, no-cross-site-access

import assert from "node:assert/strict";
import { once } from "node:events";
import { appendFileSync, existsSync } from "node:fs";
import { createInterface } from "node:readline";

import axe from "axe-core";
import { chromium } from "playwright-core";

import * as foreign from "./foreign.mjs";
import * as site from "./site.mjs";
const { holdfast, until } = site;

// The page's limits, and some time for a timer.
const CURRENT_MS = 5000 + 1000;
const STATIC_MS = 6000 + 1000;

const browser = await chromium.launch({
  executablePath: process.env.CHROMIUM,
  args: ["--disable-gpu", "--disable-quic", "--no-proxy-server", `--host-resolver-rules=MAP ${foreign.NAME} 127.0.0.1`],
  ignoreDefaultArgs: ["--disable-back-forward-cache"],
});
const complaints = [];
let url;

async function open(address, options = {}) {
  const page = await browser.newPage({ viewport: { width: 1280, height: 900 }, ...options });
  page.on("pageerror", (error) => complaints.push(error.message));
  page.on("console", (line) => line.text().includes("Content Security Policy") && complaints.push(line.text()));
  await page.goto(address);
  return page;
}

// The heading of the card that a person sees.
const verdict = async (page) => (await page.locator("#word:visible, #lost:visible").allTextContents()).join(" and ");
const shows = (page, word, withinMs) => until(word, async () => (await verdict(page)) === word, withinMs);
const text = async (page, selector) => (await page.locator(selector).innerText()).replace(/\s+/g, " ");
const says = (page, selector, pattern) => until(`${selector} says ${pattern}`, async () => pattern.test(await text(page, selector)));
const sources = (page) => page.locator("#sources tbody th bdi").allTextContents();

async function refreshed(page) {
  const at = () => page.getAttribute("#page", "data-at");
  const before = await at();
  await until("a refresh", async () => (await at()) !== before);
}

// At both widths and in both schemes: a screenshot, nothing from axe, and nothing wider than the window.
async function inspect(page, name) {
  await page.evaluate(axe.source);
  await page.evaluate(() => scrollTo(0, 0));
  for (const width of [390, 1280]) {
    for (const colorScheme of ["dark", "light"]) {
      await page.setViewportSize({ width, height: 900 });
      await page.emulateMedia({ colorScheme });
      const label = `${name}-${width}-${colorScheme}`;
      await page.screenshot({ path: `${label}.png`, fullPage: true });
      const { violations } = await page.evaluate(() => axe.run({ preload: false }));
      assert.deepEqual(violations.map((it) => `${it.id}: ${it.nodes[0].html} ${it.nodes[0].failureSummary}`), [], label);
      assert.equal(await page.evaluate(() => document.documentElement.scrollWidth), width, label);
    }
  }
}

// Runs a test with a separate node. It gets a function that runs a command there, and the node's address.
async function withNode(name, test) {
  const [{ endpoint }] = JSON.parse(holdfast(["up", "-n", "1", "--base-port", "0", "-o", "json", "--name", name])).nodes;
  try {
    await test((line) => holdfast([...line.split(" "), "--endpoints", endpoint]), endpoint);
  } finally {
    holdfast(["down", "--name", name]);
  }
}

function report(what, figure) {
  console.log(`  ${what}: ${figure}`);
  if (process.env.HOLDFAST_FIGURES) appendFileSync(process.env.HOLDFAST_FIGURES, `page: ${what}\t${figure}\n`);
}

const tests = {
  async "a healthy cluster"() {
    const page = await open(url);
    await shows(page, "Healthy");
    await until("the title", async () => (await page.title()) === "Healthy · Holdfast");
    await inspect(page, "healthy");
  },

  async "after a failover, the first screen has the owner, the standby and that failover"() {
    const run = (line) => holdfast([...line.split(" "), "--name", "tour"]);
    const { nodes } = JSON.parse(run("up --base-port 0 --masters 2 -o json"));
    try {
      for (const line of ["local failover", "up", "backup tour.backup"]) run(line);
      const page = await open(`http://${nodes[0].endpoint}/`, { viewport: { width: 1280, height: 800 } });
      const row = page.locator("#sources tbody tr", { hasText: /master-b.*master-a.*ago, from master-a/s });
      const { y, height } = await row.boundingBox();
      report("lower edge of the first change source", `${Math.round(y + height)} px`);
      assert.ok(y + height < 800);
      await page.screenshot({ path: "status-page.png", clip: { x: 0, y: 0, width: 1280, height: 720 } });
      run("local stop master-a");
      await page.locator("#inactive summary").click();
      await page.getByText("no standby").waitFor();
      await inspect(page, "no-standby");
    } finally {
      run("down");
    }
  },

  async "namespaces: the page stays in its own, and counts and searches all"() {
    await withNode("spaces", async (run, node) => {
      run("changesource claim git-main --namespace prod --as hand");
      const page = await open(`http://${node}/`);
      assert.equal(await text(page, "#alarms h2"), "Warnings");
      assert.match(await text(page, "#masters > .panel > table"), /hand no lease/);
      for (const name of ["git-docs", "svn-old"]) run(`changesource claim ${name} --namespace ci --as b`);
      run("changesource release svn-old --namespace ci --force");
      await says(page, ".figures", /Sources owned 2 of 3 1 unowned in ci/);
      assert.deepEqual(await sources(page), ["git-main"]);
      await page.fill("#q", "docs");
      await says(page, "main", /Change source git-docs in namespace ci/);
      await inspect(page, "elsewhere");
      await page.getByRole("link", { name: "git-docs" }).click();
      await until("the match", async () => (await sources(page)).join() === "git-docs");
      await inspect(page, "unowned");
      await page.locator("#namespaces a", { hasText: "prod" }).click();
      await page.locator("#elsewhere").waitFor();
      assert.equal(await page.inputValue("#q"), "docs");
    });
  },

  async "machines link to their own sources, and a drain and an unowned source are warnings"() {
    await withNode("machines", async (run, node) => {
      for (const [source, machine] of [["app", "m1"], ["café-dépôt", "m10"], ["mail", "m10"], ["old", "m2"]]) {
        run(`changesource claim ${source} --as ${source}@${machine} --ttl 1h`);
      }
      run("master expire old@m2");
      run("changesource spread --drain m2");
      const page = await open(`http://${node}/`);
      await says(page, "#alarms", /no master owns 1 change source: old.*1 machine drained: m2/);
      await says(page, "#machines", /m1 alive 1 1 change source m2 drained 0 nothing m10 alive 2 2 change sources/);
      await inspect(page, "machines");
      await page.locator("#machines a").first().click();
      await until("the sources of m1", async () => (await sources(page)).join() === "app");
      await page.getByRole("link", { name: "Show all" }).click();
      await says(page, "#sources", /mail/);
      await page.fill("#q", "cafe");
      await until("the match", async () => (await sources(page)).join() === "café-dépôt");
      await page.goto(`http://${node}/?namespace=typo`);
      await says(page, "#absent", /typo does not exist/);
      await inspect(page, "absent");
    });
  },

  async "namespaces: after Back and Forward, the search box and the list agree"() {
    const page = await open(`${url}?namespace=default`);
    await page.evaluate(() => (location.hash = "sources"));
    await page.fill("#q", "svn");
    const agree = (typed, count) => async () => (await page.inputValue("#q")) === typed && (await sources(page)).length === count;
    await until("the match", agree("svn", 1));
    await page.goBack();
    await until("no search", agree("", 3));
    await page.goForward();
    await until("the search again", agree("svn", 1));
  },

  async "events: a failed check and a frozen owner are failovers, but not of new sources"() {
    await withNode("events", async (run, node) => {
      const master = (source, name, ...flags) =>
        site.background(["changesource", "claim", source, "--as", name, "--endpoints", node, ...flags, "--", "sh", "-c", `trap 'touch ${name}.ended; exit' TERM; sleep 600 & wait`]);
      const page = await open(`http://${node}/?namespace=default`);
      const owned = (pattern) => until(`the owner ${pattern}`, async () => pattern.test((await page.locator("#sources tbody").allInnerTexts()).join().replace(/\s+/g, " ")));
      const frozen = master("web", "a", "--ttl", "1h", "--grace", "4s");
      await owned(/web a/);
      master("web", "b", "--check", "false", "--check-limit", "3s");
      await owned(/web a \d+ b/);
      master("web", "c");
      await owned(/web a \d+ b, c/);
      frozen.kill("SIGSTOP");
      await until("the command ends", () => existsSync(`${site.scratch}/a.ended`)).finally(() => frozen.kill("SIGCONT"));
      await says(page, "#events", /web went from b to c/);
      assert.match(await text(page, "#events"), /Failover: web went from b to c, [\d.]+ s after.*Failover: web went from a to b, [\d.]+ s after/);

      for (const name of ["one", "two"]) run(`changesource claim ${name} --as x`);
      run("master expire x");
      for (const name of ["one", "new", "two"]) run(`changesource claim ${name} --as y`);
      await owned(/new y.*one y.*from x.*two y.*from x/);
      assert.doesNotMatch(await text(page, "#sources tr:has-text('new')"), /from x/);
      run("changesource remove one");
      run("changesource claim one --as z");
      await owned(/one z/);
      assert.doesNotMatch(await text(page, "#sources tr:has(bdi:text-is('one'))"), /from x/);
    });
  },

  async "events: a crash loop, time without an owner, and the remedy of another namespace"() {
    await withNode("loop", async (run, node) => {
      const ci = (line) => run(`${line} --namespace ci`);
      for (const master of "abababab") {
        ci(`changesource claim git --as ${master} --ttl 1h`);
        ci(`master expire ${master}`);
      }
      const page = await open(`http://${node}/?namespace=ci`);
      await says(page, "#events", /No owner: b left git without a successor/);
      assert.match(await text(page, "#events"), /git went from a to b 4 times.*git went from b to a 3 times/);
      assert.doesNotMatch(await text(page, "#sources"), /Last change/);
      assert.match(await text(page, "#alarms"), /holdfast changesource remove --namespace ci NAME/);
      await inspect(page, "no-owner");
    });
  },

  async "Buildbot's columns, and the names beyond the fifth"() {
    const now = Date.now() / 1000;
    site.claim("bb", "git", "a");
    const status = { layout: "shared", schedulers: [..."1234567"], change_sources: ["git"], takeover: { from: "b", at: now - 180, what: "claims" } };
    site.store("bb", [["Master", "a", "status", status], ["Poll", "git", "poll", { master: "a", finished_at: now - 180 }]]);
    const page = await open(`${url}?namespace=bb`);
    await says(page, "#masters", /Schedulers Database Last take-over.* 1, 2, 3, 4, 5 and 2 more shared claims of b, 3 min ago/i);
    await says(page, "#sources", /Last poll.* git a .*3 min ago/i);
    await page.getByText("and 2 more").click();
    await refreshed(page);
    await says(page, "#masters", /and 2 more 6, 7/);
    await inspect(page, "buildbot");
  },

  async "ui turns from a node that is cut off to one with a quorum"() {
    const ui = site.background(["ui", "--no-open", "-o", "jsonl", "--endpoints", site.node("n1").endpoint]);
    const [line] = await once(createInterface(ui.stdout), "line", { signal: AbortSignal.timeout(30_000) });
    const [direct, page] = [await open(url), await open(JSON.parse(line).url)];
    holdfast(["local", "partition", "n1"]);
    try {
      await shows(direct, "No quorum");
      await says(page, "#verdict", /Degraded.*n1 unreachable.*Writes work/);
      await says(direct, "#events", /n2 stopped answering n1/);
      await says(page, "#events", /n1 became unreachable/);
    } finally {
      holdfast(["local", "heal"]);
    }
    await shows(direct, "Healthy");
    await says(direct, "#events", /n1 is back/);
    await refreshed(direct);
    assert.doesNotMatch(await text(direct, "#events"), /n[23] is back/);
  },

  async "names appear as typed"() {
    const namespace = `<i>&"' ?#`;
    const names = [`<b>&"'`, "שלום (1) עולם!", "مرحبا-42", "  two  spaces ", "x".repeat(1024)];
    for (const name of [...names, "new\nline\u202egpj.exe"]) site.claim(namespace, name, name);
    await site.lock(namespace, names[1], names[0]);
    await site.lock(namespace, names[1], names[2]);
    const page = await open(url);
    await page.getByRole("link", { name: namespace }).click();
    await refreshed(page);
    assert.deepEqual((await sources(page)).sort(), [...names, "new\\nline\\u{202e}gpj.exe"].sort());
    assert.equal(await page.locator("#sources b, #masters b, #locks b, i").count(), 0);
    const hebrew = page.locator("#sources tbody th bdi", { hasText: "שלום" });
    assert.equal(await hebrew.evaluate((name) => getComputedStyle(name).direction), "rtl");
    await inspect(page, "names");
    await page.locator("#masters tr", { hasText: names[0] }).getByRole("link").click();
    await until("only one master's sources", async () => (await sources(page)).join() === names[0]);
  },

  async "10,000 sources are paged and searched, also without JavaScript, and cost the node little"() {
    site.largeSite("large");
    for (const javaScriptEnabled of [true, false]) {
      const page = await open(`${url}?namespace=large`, { javaScriptEnabled });
      const place = (text) => page.locator("#sources .pager p", { hasText: text }).waitFor();
      await place("1–25 of 10,000");
      const rows = await page.locator("#sources tbody tr").allTextContents();
      assert.deepEqual(rows.map((row) => row.includes("unowned")), Array.from({ length: 25 }, (_, nth) => nth < 10));
      assert.match(rows[10], /repo-5000.*overdue/s);
      if (javaScriptEnabled) await inspect(page, "large");
      await page.getByRole("link", { name: "Last" }).click();
      await place("9,976–10,000 of 10,000");
      await page.fill("#q", "REPO-7777");
      if (!javaScriptEnabled) await page.press("#q", "Enter");
      await until("the match", async () => (await sources(page)).join() === "https://git.example.org/repo-7777.git");
      await page.close();
    }

    const { pid } = site.node("n1");
    const percent = async () => {
      const before = site.cpuMs(pid);
      await new Promise((resolve) => setTimeout(resolve, 10_000));
      return (site.cpuMs(pid) - before) / 100;
    };
    const idle = await percent();
    for (let nth = 0; nth < 3; nth++) await open(`${url}?namespace=large`);
    const watched = await percent();
    report("CPU of a node, idle and with 3 open pages of 10,000 sources", `${idle}% and ${watched}% of a core`);
    assert.ok(watched - idle < 10);
  },

  async "a refresh keeps focus, text, selection and scrolling, and is silent"() {
    for (const name of ["git-b", "git-c", "git-d"]) site.claim("busy", name, "master");
    const page = await open(`${url}?namespace=busy`, { viewport: { width: 390, height: 500 } });
    await page.locator("#q").pressSequentially("git");
    await page.press("#q", "ArrowLeft");
    await refreshed(page);
    await refreshed(page);
    const typed = () => [document.activeElement.id, document.activeElement.value, document.activeElement.selectionStart];
    assert.deepEqual(await page.evaluate(typed), ["q", "git", 2]);

    const name = page.locator("#sources bdi", { hasText: "git-d" });
    await name.selectText();
    const place = async () => [await page.evaluate(() => scrollY), await page.evaluate(() => String(getSelection()))];
    const before = await place();
    assert.ok(before[0] > 0 && before[1] === "git-d");
    await refreshed(page);
    assert.deepEqual(await place(), before);
    site.claim("busy", "git-a", "master");
    holdfast(["changesource", "release", "--force", "--namespace", "busy", "git-d"]);
    await until("the new order", async () => (await sources(page)).join() === "git-d,git-a,git-b,git-c");
    assert.equal((await place())[1], "git-d");
    assert.equal(await page.textContent("#spoken"), "");
    assert.equal(await page.locator("[aria-live], [role=status], [role=alert]").count(), 1);
  },

  async "a proxy's prefix works, and its failures are no Healthy"() {
    const proxy = await site.proxy(site.node("n1").endpoint);
    const page = await open(proxy.url);
    await page.getByRole("link", { name: /change source/ }).first().click();
    await refreshed(page);
    assert.deepEqual([proxy.strays, page.url().split("?")[0]], [[], proxy.url]);
    const copy = await (await fetch(url)).text();
    const answer = (status, type, text) => (response) => response.writeHead(status, { "Content-Type": type }).end(text);
    for (const [fault, why] of [
      [answer(502, "text/html", "<h1>Bad Gateway</h1>"), /HTTP 502/],
      [answer(200, "text/html", "<h1>Sign in</h1>"), /not the status page/],
      [answer(200, "text/html", copy.slice(0, copy.indexOf("alarms-title"))), /not the status page/],
      [answer(502, "text/plain", "no node answered\nhelp"), /no node answered$/],
      [answer(200, "text/html", copy), /cache/],
    ]) {
      proxy.fault = fault;
      await shows(page, "No answer");
      assert.match(await page.textContent("#why"), why);
      assert.equal(await page.textContent("#spoken"), "No answer");
      proxy.fault = null;
      await shows(page, "Healthy");
    }
  },

  async "after a sleep or the back button, the page is old until the node answers"() {
    const proxy = await site.proxy(site.node("n1").endpoint);
    const page = await open(proxy.url);
    await refreshed(page);
    proxy.fault = () => {};
    // After a sleep, only the wall clock has moved.
    await page.evaluate(() => (Date.now = ((now) => () => now() + 3_600_000)(Date.now)));
    await shows(page, "Out of date", 1000);
    assert.match(await page.title(), /^Healthy at [\d:]+ · Holdfast$/);

    proxy.fault = null;
    await page.reload();
    await shows(page, "Healthy");
    await page.goto("about:blank");
    proxy.fault = (response) => response.writeHead(502).end("gone");
    await page.evaluate(() => void setTimeout(() => history.back(), 100));
    await page.waitForURL(proxy.url, { waitUntil: "commit" });
    await page.locator("body").waitFor();
    assert.notEqual(await verdict(page), "Healthy");

    // Other browsers bring a page back from memory.
    proxy.fault = null;
    await page.goto(proxy.url);
    await shows(page, "Healthy");
    proxy.fault = () => {};
    await page.evaluate(() => dispatchEvent(new PageTransitionEvent("pageshow", { persisted: true })));
    assert.equal(await verdict(page), "Out of date");
  },

  async "without JavaScript the verdict has its time, and soon is old"() {
    const page = await open(url, { javaScriptEnabled: false });
    assert.equal(await verdict(page), "Healthy");
    assert.match(await page.locator(".current h2").innerText(), /^Healthy at \d{4}-.* UTC$/);
    assert.match(await page.title(), /^Healthy at \d{4}-.* UTC · Holdfast$/);
    await page.screenshot({ path: "static.png" });
    await shows(page, "Out of date", STATIC_MS);
    assert.match(await page.locator(".old.card").innerText(), /was healthy.*It said: One more node can fail/s);
    await page.screenshot({ path: "static-old.png" });
  },

  async "a frozen or killed node does not stay green"() {
    const page = await open(url);
    await refreshed(page);
    holdfast(["local", "pause", "n1"]);
    await until("not Healthy", async () => (await verdict(page)) !== "Healthy", CURRENT_MS);
    await shows(page, "No answer");
    await inspect(page, "no-answer");
    holdfast(["local", "resume", "n1"]);
    await shows(page, "Healthy");
    holdfast(["local", "kill", "n1"]);
    await shows(page, "No answer", 3000);
    holdfast(["local", "start", "n1"]);
    await shows(page, "Healthy");
  },

  async "a degraded cluster, and one without a quorum"() {
    const page = await open(url);
    holdfast(["local", "kill", "n3"]);
    await shows(page, "Degraded");
    assert.equal(await page.textContent("#spoken"), "Degraded");
    await inspect(page, "degraded");
    holdfast(["local", "kill", "n2"]);
    await shows(page, "No quorum");
    assert.match(await page.textContent("#behind"), /as n1 knew them .* ago/);
    assert.equal((await sources(page)).length, 3);
    await inspect(page, "no-quorum");
    for (const name of ["n2", "n3"]) holdfast(["local", "start", name]);
    await shows(page, "Healthy");
  },

  async "a node that waits to join, and a secured one"() {
    const addresses = await site.freeAddresses(5);
    const serve = async (name, ...flags) => {
      const [client, peer] = addresses.splice(0, 2);
      site.background(["serve", "--data-dir", name, "--client-addr", client, "--peer-addr", peer, ...flags]);
      await until(`${name} listens`, () => fetch(`http://${client}/livez`).catch(() => false));
      return client;
    };
    const waiting = await open(`http://${await serve("waiting", "--join", addresses.pop())}/`);
    await until("its reason", async () => /wait/.test(await waiting.textContent(".current .lead")));
    await inspect(waiting, "waiting");

    const secured = await serve("secured", "--form", "--secure");
    const refused = await open(`http://${secured}/`);
    await shows(refused, "This cluster is secured");
    await inspect(refused, "secured");
    const ui = site.background(["ui", "--no-open", "-o", "jsonl", "--credential", "secured/admin.credential"]);
    const [line] = await once(createInterface(ui.stdout), "line", { signal: AbortSignal.timeout(30_000) });
    const page = await open(JSON.parse(line).url);
    await refreshed(page);
    await shows(page, "Healthy");
  },

  async "a foreign page"() {
    report("routes closed to a foreign page", await foreign.isShutOut(open));
  },
};

try {
  holdfast(["up", "--base-port", "0"]);
  url = `http://${site.node("n1").endpoint}/`;
  await site.smallSite();
  const chosen = Object.entries(tests).filter(([name]) => name.includes(process.argv[2] ?? ""));
  assert.ok(chosen.length > 0, "no test has that name");
  for (const [name, test] of chosen) {
    try {
      await test();
      assert.deepEqual(complaints.splice(0), []);
      console.log(`ok: ${name}`);
    } catch (error) {
      console.log(`FAILED: ${name}\n${error.stack}`);
      process.exitCode = 1;
    }
    for (const context of browser.contexts()) await context.close();
  }
} finally {
  await browser.close();
  await site.cleanUp();
}
