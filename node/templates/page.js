// Refreshes the page in place, and marks it as out of date when that fails.
"use strict";

const REFRESH_MS = 2000;
// A hidden page shows only its title. Browsers may wait longer.
const HIDDEN_MS = 30000;
// How long a page is treated as current after it was requested. Also the time-out of a request.
const CURRENT_MS = 5000;
const CHECK_MS = 250;
const TYPING_MS = 150;

const byId = (id) => document.getElementById(id);
const page = byId("page");
const shownNamespace = () => page.querySelector("main").dataset.namespace;
// The wall clock can be set back, and the monotonic one stands still while the machine sleeps.
const clocks = () => [Date.now(), performance.now()];
const since = (then) => Math.max(...clocks().map((now, nth) => Math.abs(now - then[nth])));

// `asked` is when the shown page was requested, or null if it is stale, as after a replay from the browser's history.
const isReplayed = performance.getEntriesByType("navigation")[0]?.type === "back_forward";
let asked = isReplayed ? null : [Date.now() - performance.now(), 0];
let spoken = byId("word").textContent;
let namespace = shownNamespace();
let request, timer;

function check() {
  const isCurrent = asked !== null && !document.hidden && since(asked) < CURRENT_MS;
  const state = isCurrent ? "current" : "old";
  if (document.documentElement.dataset.state !== state) document.documentElement.dataset.state = state;
  const time = isCurrent || spoken === "No answer" ? "" : ` at ${page.querySelector(".as-of time")?.textContent}`;
  const title = `${spoken}${time} · Holdfast`;
  if (document.title !== title) document.title = title;
}

// A screen reader hears only changes of the verdict.
function speak(word) {
  if (word !== spoken) byId("spoken").textContent = spoken = word;
}

function refreshIn(ms) {
  request?.abort();
  request = null;
  clearTimeout(timer);
  timer = setTimeout(refresh, document.hidden ? HIDDEN_MS : ms);
}

async function refresh() {
  const began = clocks();
  const own = (request = new AbortController());
  timer = setTimeout(() => own.abort(), CURRENT_MS);
  const answer = await load(own.signal).catch(() => ({
    why: own.signal.aborted ? `The node has not answered within ${CURRENT_MS / 1000} s.` : "The node cannot be reached.",
  }));
  if (request !== own) return;
  if (answer.why) {
    asked = null;
    patchText(byId("lost").firstChild, "No answer");
    patchText(byId("why").firstChild, answer.why);
    speak("No answer");
  } else if (["style", "script"].some((id) => answer.fresh.getElementById(id)?.textContent !== byId(id).textContent)) {
    // The node runs another release now.
    asked = null;
    location.reload();
  } else {
    localize(answer.fresh);
    patch(page, answer.fresh.getElementById("page"));
    namespace = shownNamespace() ?? namespace;
    asked = began;
    speak(byId("word").textContent);
  }
  check();
  refreshIn(REFRESH_MS - since(began));
}

// Returns the new page as `fresh`, or the reason for the failure as `why`.
async function load(signal) {
  // Leave out any user name and password in the page's URL, because fetch rejects them.
  const address = `${location.origin}${location.pathname}?${query()}`;
  const response = await fetch(address, { signal, cache: "no-store", headers: { Accept: "text/html" } });
  const text = await response.text();
  if (!text.includes('<div id="page" data-at=') || !text.trimEnd().endsWith("</html>")) {
    const isPlain = response.headers.get("Content-Type")?.startsWith("text/plain");
    const line = isPlain ? text.split("\n")[0].slice(0, 300) : "";
    return { why: `HTTP ${response.status}: ${line || "the answer is not the status page."}` };
  }
  const fresh = new DOMParser().parseFromString(text, "text/html");
  const isRepeated = fresh.getElementById("page").dataset.at === page.dataset.at;
  return isRepeated ? { why: "A cache on the way repeats an old answer." } : { fresh };
}

function localize(root) {
  const two = (number) => String(number).padStart(2, "0");
  const day = (at) => `${at.getFullYear()}-${two(at.getMonth() + 1)}-${two(at.getDate())}`;
  for (const element of root.querySelectorAll("time")) {
    const at = new Date(element.dateTime);
    const time = [at.getHours(), at.getMinutes(), at.getSeconds()].map(two).join(":");
    element.title ||= element.textContent;
    patchText(element.firstChild, day(at) === day(new Date()) ? time : `${day(at)} ${time}`);
  }
}

// Makes `old` equal to `fresh`. Reuses DOM nodes where possible, to keep focus, selection, typed text and scrolling.
function patch(old, fresh) {
  if (old.nodeType !== Node.ELEMENT_NODE) return patchText(old, fresh.data);
  if (old.isEqualNode(fresh)) return;
  for (const name of old.getAttributeNames()) {
    if (!fresh.hasAttribute(name) && name !== "open") old.removeAttribute(name);
  }
  for (const { name, value } of fresh.attributes) {
    if (old.getAttribute(name) !== value) old.setAttribute(name, value);
  }
  const [had, wanted] = [children(old), children(fresh)];
  for (const [key, child] of had) if (!wanted.has(key)) child.remove();
  let next = old.firstChild;
  for (const [key, child] of wanted) {
    const kept = had.get(key);
    if (kept) patch(kept, child);
    // Moving a DOM node loses its focus and selection, so move the siblings before it instead.
    if (kept && kept !== next && kept.parentNode === old && isInUse(kept)) {
      while (next !== kept) {
        next = next.nextSibling;
        next.previousSibling.remove();
      }
    }
    if (kept && kept === next) next = next.nextSibling;
    else old.insertBefore(kept ?? child, next);
  }
}

function isInUse(node) {
  return node.contains(document.activeElement) || getSelection().containsNode(node, true);
}

// Maps keys to children. A child with no id or data-key is keyed by its position after the last sibling with one.
function children(parent) {
  const found = new Map();
  let named = "";
  for (const child of parent.childNodes) {
    named = child.id || child.dataset?.key || named;
    let key = `${named} ${child.nodeName}`;
    while (found.has(key)) key += "+";
    found.set(key, child);
  }
  return found;
}

// Replaces only the characters that differ, so that a selection keeps its ends.
function patchText(node, text) {
  const old = node.data;
  if (old === text) return;
  const shortest = Math.min(old.length, text.length);
  let [head, tail] = [0, 0];
  while (head < shortest && old[head] === text[head]) head++;
  while (head + tail < shortest && old.at(-1 - tail) === text.at(-1 - tail)) tail++;
  node.replaceData(head, old.length - head - tail, text.slice(head, text.length - tail));
}

// The page's query, with the namespace that it shows. Without one, the node would choose anew at each refresh.
function query() {
  const parameters = new URLSearchParams(location.search);
  if (namespace && !parameters.get("namespace")) parameters.set("namespace", namespace);
  return parameters;
}

// Back and Forward may change the address without loading a document, and leave the typed text in the box.
function followAddress() {
  if (byId("q")) byId("q").value = query().get("q") ?? "";
  refreshIn(0);
}

function search(event) {
  if (!event.target.closest("#search")) return;
  event.preventDefault();
  const address = new URL(location);
  address.search = query();
  for (const name of ["q", "sources", "locks"]) address.searchParams.delete(name);
  if (byId("q").value) address.searchParams.set("q", byId("q").value);
  history.replaceState(null, "", address);
  refreshIn(TYPING_MS);
}

// A hidden page is rarely refreshed, so it is out of date until the next refresh.
function restart() {
  asked = null;
  check();
  refreshIn(0);
}

page.addEventListener("input", search);
page.addEventListener("submit", search);
document.addEventListener("visibilitychange", restart);
addEventListener("popstate", followAddress);
addEventListener("pageshow", (event) => event.persisted && restart());
setInterval(check, CHECK_MS);
localize(page);
check();
refreshIn(isReplayed ? 0 : REFRESH_MS);
