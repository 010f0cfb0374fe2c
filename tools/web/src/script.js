// Polls the server for the parts of the page that changed, and patches them in place so that open
// menus, focus and selected text survive. The server has already escaped every name in the HTML.
"use strict";

const POLL_MS = 1000;
const HIDDEN_POLL_MS = 5000;
const POLL_TIMEOUT_MS = 8000;
const COMMAND_TIMEOUT_MS = 25000; // The server answers "still running" after 15 s.
const SILENCE_MS = 10000; // Without an update for this long, the page is marked as out of date.
const DONE_SHOWN_MS = 30000;
const WEEK_MS = 6 * 86400000;
const clock = { hour: "2-digit", minute: "2-digit", second: "2-digit", hourCycle: "h23" };
const lately = new Intl.DateTimeFormat(undefined, { weekday: "short", ...clock });
const before = new Intl.DateTimeFormat(undefined, { day: "numeric", month: "short", year: "numeric", ...clock });

function parsed(html) {
  const body = new DOMParser().parseFromString(html, "text/html").body;
  localize(body);
  return body;
}

// Times are shown on the reader's clock.
function localize(root) {
  for (const time of root.querySelectorAll("time")) {
    const date = new Date(time.dateTime);
    if (!isNaN(date)) {
      time.textContent = (Date.now() - date < WEEK_MS ? lately : before).format(date);
      time.title = before.format(date);
    }
  }
}

function isSame(a, b) {
  return a.nodeType === b.nodeType && a.nodeName === b.nodeName && (a.id || "") === (b.id || "");
}

function takeAttributes(old, fresh) {
  for (const { name } of [...old.attributes]) {
    // These two attributes are set in the browser.
    if (!fresh.hasAttribute(name) && name !== "open" && name !== "aria-busy") old.removeAttribute(name);
  }
  for (const { name, value } of fresh.attributes) {
    if (old.getAttribute(name) !== value) old.setAttribute(name, value);
  }
}

// Gives a node the children of another one.
function patch(old, fresh) {
  let at = old.firstChild;
  for (const child of [...fresh.childNodes]) {
    const kept = child.id && [...old.children].find((there) => isSame(there, child));
    // Moving an element would drop its focus, so the nodes before it are removed instead.
    while (kept && at !== kept) {
      const next = at.nextSibling;
      at.remove();
      at = next;
    }
    if (!at || !isSame(at, child)) {
      old.insertBefore(child, at);
      continue;
    }
    if (at.nodeType === Node.ELEMENT_NODE) {
      takeAttributes(at, child);
      patch(at, child);
    } else if (at.data !== child.data) {
      at.data = child.data;
    }
    at = at.nextSibling;
  }
  while (at) {
    const next = at.nextSibling;
    at.remove();
    at = next;
  }
}

// The ids of open menus. A menu leaves the page while its host does not answer.
const opened = new Set();

function show(parts) {
  for (const menu of document.querySelectorAll("details")) opened[menu.open ? "add" : "delete"](menu.id);
  const focused = document.activeElement;
  const menuId = focused?.closest("details")?.id;
  for (const [id, html] of Object.entries(parts)) {
    const part = document.getElementById(id);
    if (part) patch(part, parsed(html));
  }
  for (const menu of document.querySelectorAll("details")) menu.open = opened.has(menu.id);
  if (menuId && !focused.isConnected) {
    const successor = document.getElementById(focused.id) ?? document.getElementById(menuId)?.querySelector("summary");
    successor?.focus({ preventScroll: true });
  }
}

function markStale(isStale) {
  document.getElementById("stale").hidden = !isStale;
  document.body.classList.toggle("old", isStale);
  const verdict = isStale ? "No connection" : document.querySelector("#verdict h1")?.textContent;
  if (verdict) document.title = `${verdict} · ${document.querySelector(".resource").textContent}`;
}

// Returns the status and the body. A request that times out is cancelled, so it frees its connection.
async function request(url, timeoutMs, options = {}) {
  const abort = new AbortController();
  const timer = setTimeout(() => abort.abort(), timeoutMs);
  try {
    const answer = await fetch(url, { ...options, signal: abort.signal });
    return { status: answer.status, isRedirect: answer.type === "opaqueredirect", text: await answer.text() };
  } finally {
    clearTimeout(timer);
  }
}

let updatedAt = Date.now();
let have = ""; // The hashes of the parts that are shown.
let hadInput = false;
let isPolling = false;
let nextPoll;

async function update() {
  const query = new URLSearchParams({ have, ...(hadInput && { input: 1 }) });
  hadInput = false;
  const answer = await request(`live?${query}`, POLL_TIMEOUT_MS, { redirect: "manual" });
  // The session has ended, here or at a proxy with its own login.
  if (answer.status === 401 || answer.status === 403 || answer.isRedirect) return reload();
  if (answer.status !== 200) throw new Error(`HTTP ${answer.status}`);
  const news = JSON.parse(answer.text);
  if (news.frame !== document.querySelector("main").dataset.frame) return reload();
  show(news.parts);
  for (const field of document.querySelectorAll("[name=token]")) field.value = news.token;
  have = news.have;
  updatedAt = Date.now();
  markStale(false);
}

let leavingAt = -Infinity;

// Reloading would cancel a navigation that is under way, such as a logout or an earlier reload.
function reload() {
  if (performance.now() - leavingAt > SILENCE_MS) location.reload();
}

function checkAge() {
  if (Math.abs(Date.now() - updatedAt) > SILENCE_MS) markStale(true);
}

async function poll() {
  if (isPolling) return;
  isPolling = true;
  clearTimeout(nextPoll);
  await update().catch(checkAge);
  isPolling = false;
  nextPoll = setTimeout(poll, document.hidden ? HIDDEN_POLL_MS : POLL_MS);
}

let hideResult;

function closeResult() {
  document.getElementById("said").hidden = true;
}

function say(text, isFailure) {
  const said = document.getElementById("said");
  clearTimeout(hideResult);
  said.hidden = false;
  said.classList.toggle("failed", isFailure);
  said.querySelector("p").textContent = text;
}

// Sends a command. The server runs it once, and answers each repetition with its progress.
async function command(fields) {
  const task = fields.has("service") ? `${fields.get("action")} ${fields.get("service")} on` : "move the service to";
  const what = `${task} ${fields.get("node")}`;
  const unknown = `${what}: the result is unknown because the connection was lost. Check the service and the history.`;
  say(`${what} ...`, false);
  for (let isRunning = false; ; isRunning = true) {
    const answer = await request("act", COMMAND_TIMEOUT_MS, { method: "POST", body: fields }).catch(() => null);
    const text = answer && parsed(answer.text).querySelector("#said")?.textContent;
    // A proxy's error page has no message, and a restarted server has forgotten the command.
    if (!text || (isRunning && answer.status === 403)) return say(unknown, true);
    say(text, answer.status >= 400);
    if (answer.status === 200) hideResult = setTimeout(closeResult, DONE_SHOWN_MS);
    if (answer.status !== 202) return;
  }
}

document.addEventListener("submit", async (event) => {
  const form = event.target;
  if (!form.matches("form.act")) return;
  event.preventDefault();
  if (form.hasAttribute("aria-busy") || !event.submitter) return;
  const fields = new URLSearchParams(new FormData(form));
  fields.set("action", event.submitter.value);
  form.setAttribute("aria-busy", "true");
  // The next move needs its own two clicks.
  form.closest("details.move")?.removeAttribute("open");
  await command(fields);
  form.removeAttribute("aria-busy");
  poll();
});

document.querySelector("#said button").addEventListener("click", closeResult);
document.addEventListener("keydown", (event) => event.key === "Escape" && closeResult());

// The second half of a double click, or a held key, could hit a button that has just appeared.
for (const type of ["click", "keydown"]) {
  document.addEventListener(type, (event) => {
    hadInput = true;
    const isRepeat = event.detail > 1 || (event.repeat && event.key === "Enter");
    if (isRepeat && event.target.closest?.("form")) event.preventDefault();
  });
}

// Browsers delay the timers of hidden tabs, and stop them while the computer sleeps.
setInterval(() => document.hidden || checkAge(), 1000);
document.addEventListener("visibilitychange", poll);
addEventListener("online", poll);
addEventListener("beforeunload", () => (leavingAt = performance.now()));
// The back button can restore a page from memory after a logout.
addEventListener("pageshow", (event) => {
  if (!event.persisted) return;
  document.body.hidden = true;
  location.reload();
});

localize(document);
markStale(false);
poll();
