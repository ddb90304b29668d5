// Progressive enhancements: copy buttons, ticking relative times, and live updates without a reload.
// All pages work without this script.
//
//   data-copy="TEXT"      on a button: copies the text
//   time[data-relative]   shown as "in 40 seconds" and then "in a moment"
//   time[data-ago]        shown as "40 seconds ago"
//   body[data-refresh]    the polling interval for live updates, in seconds
//   main[data-idle]       the seconds without interaction after which polling pauses until the next one
//   [data-live][id]       an element that updates keep current; its value is announced when it changes
//   [data-offline]        a hidden notice, which is shown while updates fail
//   form[data-live]       submitted without a reload; the response is applied as an update
//   main[data-view]       identifies the view; if it changes, the whole main element is replaced
//
// The scripts of the setup page and the console are appended when this file is served. The
// document receives a "viewchange" event after a refresh has replaced the main element, and a
// "fetched" event after each request, whether or not that succeeded.
"use strict";

// == Announcements ==

let announceTimer;

// announce announces text to screen readers. If a button is given, it also displays the text there.
function announce(text, button) {
  const region = document.querySelector(".status-message");
  if (!region) return;
  clearTimeout(announceTimer);
  region.textContent = ""; // screen readers announce only changes
  region.classList.toggle("visually-hidden", !button);
  region.style.cssText = "";
  announceTimer = setTimeout(() => {
    region.textContent = text;
    if (button) placeAbove(region, button);
    announceTimer = setTimeout(() => { region.textContent = ""; }, 5000);
  }, 50);
}

// placeAbove moves a message to just above a button. A place at the edge of the window would not do,
// because the window may be a frame that is taller than the screen.
function placeAbove(message, button) {
  const gap = 8, target = button.getBoundingClientRect(), { width, height } = message.getBoundingClientRect();
  const centered = target.left + (target.width - width) / 2, rightmost = document.documentElement.clientWidth - width - gap;
  message.style.left = `${scrollX + Math.max(gap, Math.min(centered, rightmost))}px`;
  message.style.top = `${scrollY + Math.max(gap, target.top - height - gap)}px`;
}

// == Clipboard ==

async function copy(text) {
  const timeout = new Promise((_, reject) => setTimeout(reject, 1000)); // some browsers block on a permission prompt
  try {
    await Promise.race([navigator.clipboard.writeText(text), timeout]);
    return true;
  } catch {
    return copySelected(text); // the Clipboard API is unavailable over plain HTTP and in some frames
  }
}

function copySelected(text) {
  const focused = document.activeElement, field = document.createElement("textarea");
  field.className = "visually-hidden";
  field.readOnly = true;
  field.value = text;
  document.body.append(field);
  field.select();
  const done = document.execCommand("copy");
  field.remove();
  focused?.focus({ preventScroll: true });
  return done;
}

document.addEventListener("click", async (event) => {
  const button = event.target.closest("[data-copy]");
  if (!button) return;
  const text = button.dataset.copy, short = text.length > 60 ? text.slice(0, 59) + "…" : text;
  announce(await copy(text) ? texts.copied.replace("{text}", () => short) : texts.copyFailed, button);
});

// == Relative times ==

let clockOffset = 0; // how far the server's clock is ahead of the browser's, in milliseconds

function syncClock(page) {
  const now = Date.parse(page.querySelector("meta[name=time]")?.content);
  if (now) clockOffset = now - Date.now();
}

const texts = document.documentElement.dataset;
const relative = new Intl.RelativeTimeFormat(document.documentElement.lang, { numeric: "always" });

// formatRelative formats an offset in seconds as a relative time, in the largest unit that fits.
function formatRelative(seconds) {
  const units = [[86400, "day"], [3600, "hour"], [60, "minute"], [1, "second"]];
  const [length, name] = units.find(([length]) => Math.abs(seconds) >= length) ?? units[3];
  return relative.format(Math.trunc(seconds / length), name);
}

function updateRelativeTimes(page) {
  for (const time of page.querySelectorAll("time[data-relative]")) {
    const seconds = Math.floor((Date.now() + clockOffset - Date.parse(time.dateTime)) / 1000);
    const text = seconds <= -1 ? formatRelative(-seconds) : texts.soon;
    if (time.textContent !== text) time.textContent = text;
  }
  for (const time of page.querySelectorAll("time[data-ago]")) {
    const text = formatRelative(Math.min(-1, (Date.parse(time.dateTime) - Date.now() - clockOffset) / 1000));
    if (time.textContent !== text) time.textContent = text;
  }
}

syncClock(document);
updateRelativeTimes(document);
setInterval(() => { if (!document.hidden) updateRelativeTimes(document); }, 1000);

// == Live updates ==

// fetchPage fetches and parses a page. It uses XMLHttpRequest because the Content Security Policy
// forbids parsing strings as HTML.
function fetchPage(method, url, body) {
  return new Promise((resolve, reject) => {
    const request = new XMLHttpRequest();
    request.open(method, url);
    request.onloadend = () => document.dispatchEvent(new CustomEvent("fetched", { detail: request }));
    request.responseType = "document";
    request.timeout = 30000;
    request.onload = () => {
      const isTemporary = request.status >= 500 || request.status === 429;
      if (isTemporary || !request.response?.querySelector("main")) reject();
      else resolve(request.response);
    };
    request.onerror = request.ontimeout = reject;
    request.send(body);
  });
}

// applyUpdate updates the document from page. It touches only the nodes that changed.
function applyUpdate(page) {
  syncClock(page);
  updateRelativeTimes(page);
  const main = document.querySelector("main"), next = page.querySelector("main");
  document.title = page.title;
  document.body.dataset.refresh = page.body.dataset.refresh ?? "";
  showOffline(false);
  if (next.dataset.view !== main.dataset.view) {
    main.replaceWith(next);
    focusElement(next.querySelector("h1"));
    scrollTo(0, 0);
    document.dispatchEvent(new Event("viewchange"));
  }
  const pairs = [...document.querySelectorAll("[data-live][id]")]
    .map((element) => [element, page.getElementById(element.id)]).filter(([, updated]) => updated);
  const announcements = new Set(pairs.filter(([element, updated]) => updated.dataset.live !== element.dataset.live)
    .map(([, updated]) => updated.dataset.live));
  for (const [element, updated] of pairs) patchNode(element, updated);
  if (announcements.size) announce([...announcements].join(". "));
}

function showOffline(isOffline) {
  for (const notice of document.querySelectorAll("[data-offline]")) {
    if (isOffline && notice.hidden) announce(notice.textContent);
    notice.hidden = !isOffline;
  }
}

function focusElement(heading) {
  heading.tabIndex = -1;
  heading.focus({ preventScroll: true });
}

// actionAttributes lists the attributes that decide what a link, a form or a button does.
const actionAttributes = ["href", "action", "name", "value", "data-copy"];

function hasOtherAction(element, updated) {
  return element.matches("a, form, button") && actionAttributes.some((name) => element.getAttribute(name) !== updated.getAttribute(name));
}

// patchNode makes node equal to updated. It edits nodes in place, so that the focus, the selection
// and open details survive. A child that has an id also survives if its earlier siblings change.
//
// The reader may have focused or pressed a control, and be about to activate it. So a control whose
// action changes is replaced, which takes the focus and the press away from it.
function patchNode(node, updated) {
  if (node.isEqualNode(updated)) return;
  if (node.nodeType !== Node.ELEMENT_NODE) {
    node.nodeValue = updated.nodeValue;
    return;
  }
  if (hasOtherAction(node, updated)) {
    node.replaceWith(updated.cloneNode(true));
    return;
  }
  for (const name of new Set([...node.getAttributeNames(), ...updated.getAttributeNames()])) {
    const value = updated.getAttribute(name);
    if (name === "open" || name === "tabindex" && node === document.activeElement) continue;
    if (value === null) node.removeAttribute(name);
    else if (value !== node.getAttribute(name)) node.setAttribute(name, value);
  }
  const unmatched = [...node.childNodes];
  for (const child of updated.childNodes) {
    const i = unmatched.findIndex((old, i) => old.nodeName === child.nodeName && old.id === child.id && (child.id || i === 0));
    if (i < 0) {
      node.insertBefore(child.cloneNode(true), unmatched[0] ?? null);
      continue;
    }
    for (const old of unmatched.splice(0, i)) old.remove();
    patchNode(unmatched.shift(), child);
  }
  for (const old of unmatched) old.remove();
}

let refreshTimer, failures = 0, lastStarted = 0, lastApplied = 0;

// update fetches a page and applies it, unless the response to a later request has overtaken it.
async function update(method, url, body) {
  const number = ++lastStarted, page = await fetchPage(method, url, body);
  if (number < lastApplied) return;
  lastApplied = number;
  applyUpdate(page);
}

let lastInteraction = Date.now(), isPaused = false;

for (const type of ["focus", "pointerdown", "pointermove", "keydown", "wheel"]) {
  addEventListener(type, () => {
    lastInteraction = Date.now();
    if (isPaused) refresh();
  }, { passive: true });
}

function scheduleRefresh() {
  clearTimeout(refreshTimer);
  const seconds = Number(document.body.dataset.refresh), idle = document.querySelector("main[data-idle]")?.dataset.idle;
  isPaused = Boolean(idle) && Date.now() - lastInteraction >= idle * 1000;
  if (seconds && !document.hidden && !isPaused) refreshTimer = setTimeout(refresh, seconds * 1000 * 2 ** Math.min(failures, 4));
}

async function refresh() {
  clearTimeout(refreshTimer);
  isPaused = false;
  try {
    await update("GET", location.href);
    failures = 0;
  } catch {
    failures++;
    showOffline(true);
  }
  scheduleRefresh();
}

document.addEventListener("visibilitychange", () => {
  lastInteraction = Date.now();
  if (!document.hidden && document.body.dataset.refresh) refresh();
});
scheduleRefresh();

document.addEventListener("submit", async (event) => {
  const form = event.target;
  if (!("live" in form.dataset)) return;
  event.preventDefault();
  const state = form.querySelector(".state"), idle = state.cloneNode(true);
  if (state.matches(".busy")) return; // the earlier request will end that state
  state.className = "state busy";
  state.textContent = form.dataset.busy ?? texts.checking;
  clearTimeout(refreshTimer);
  try {
    await update("POST", form.action, new URLSearchParams(new FormData(form)));
  } catch {
    showOffline(true);
  }
  if (state.matches(".busy")) patchNode(state, idle);
  scheduleRefresh();
});
