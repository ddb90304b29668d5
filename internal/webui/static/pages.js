// Progressive enhancements: copy buttons, ticking relative times, and live updates without a reload.
// All pages work without this script.
//
//   data-copy="TEXT"      on a button: copies the text
//   time[data-counts]     shown as "20 seconds ago"; with the value "down", as "in 40 seconds" and then "in a moment"
//   body[data-refresh]    the polling interval for live updates, in seconds
//   [data-live][id]       an element that updates may replace; its value is announced when it changes
//   form[data-live]       submitted without a reload; the response is applied as an update
//   main[data-view]       identifies the view; if it changes, the whole main element is replaced
//
// The scripts of the set-up page and the console are appended when this file is served. The
// document receives a "viewchange" event after a refresh has replaced the main element.
"use strict";

// == Announcements ==

let silence;

// say announces text to screen readers. If shown is true, it also displays the text as a toast.
function say(text, shown) {
  const line = document.querySelector(".says");
  if (!line) return;
  clearTimeout(silence);
  line.textContent = ""; // screen readers announce only changes
  line.classList.toggle("spoken", !shown);
  silence = setTimeout(() => {
    line.textContent = text;
    silence = setTimeout(() => { line.textContent = ""; }, 5000);
  }, 50);
}

// == Clipboard ==

async function copy(text) {
  const tooLate = new Promise((_, reject) => setTimeout(reject, 1000)); // some browsers block on a permission prompt
  try {
    await Promise.race([navigator.clipboard.writeText(text), tooLate]);
    return true;
  } catch {
    return copySelected(text); // the Clipboard API is unavailable over plain HTTP and in some frames
  }
}

function copySelected(text) {
  const before = document.activeElement, field = document.createElement("textarea");
  field.className = "spoken";
  field.readOnly = true;
  field.value = text;
  document.body.append(field);
  field.select();
  const done = document.execCommand("copy");
  field.remove();
  before?.focus({ preventScroll: true });
  return done;
}

document.addEventListener("click", async (event) => {
  const button = event.target.closest("[data-copy]");
  if (!button) return;
  const text = button.dataset.copy, short = text.length > 60 ? text.slice(0, 59) + "…" : text;
  say(await copy(text) ? texts.copied.replace("{text}", () => short) : texts.uncopied, true);
});

// == Relative times ==

let ahead = 0; // how far the server's clock is ahead of the browser's, in milliseconds

function setClock(page) {
  const now = Date.parse(page.querySelector("meta[name=time]")?.content);
  if (now) ahead = now - Date.now();
}

const texts = document.documentElement.dataset;
const relative = new Intl.RelativeTimeFormat(document.documentElement.lang, { numeric: "always" });

// moment formats an offset in seconds as a relative time, in the largest unit that fits.
function moment(seconds) {
  const units = [[86400, "day"], [3600, "hour"], [60, "minute"], [1, "second"]];
  const [length, name] = units.find(([length]) => Math.abs(seconds) >= length) ?? units[3];
  return relative.format(Math.trunc(seconds / length), name);
}

function countOn(page) {
  for (const time of page.querySelectorAll("time[data-counts]")) {
    const seconds = Math.floor((Date.now() + ahead - Date.parse(time.dateTime)) / 1000);
    const text = time.dataset.counts === "down" ? (seconds <= -1 ? moment(-seconds) : texts.soon)
      : seconds >= 1 ? moment(-seconds) : texts.now;
    if (time.textContent !== text) time.textContent = text;
  }
}

setClock(document);
setInterval(() => { if (!document.hidden) countOn(document); }, 1000);

// == Live updates ==

// load fetches and parses a page. It uses XMLHttpRequest because the Content Security Policy
// forbids parsing strings as HTML.
function load(method, address, body) {
  return new Promise((resolve, reject) => {
    const request = new XMLHttpRequest();
    request.open(method, address);
    request.responseType = "document";
    request.timeout = 30000;
    request.onload = () => request.status < 500 && request.response?.querySelector("main") ? resolve(request.response) : reject();
    request.onerror = request.ontimeout = reject;
    request.send(body);
  });
}

// show updates the document from page. It replaces only the elements that changed, and keeps the focus.
function show(page) {
  setClock(page);
  countOn(page);
  const main = document.querySelector("main"), next = page.querySelector("main");
  document.title = page.title;
  if (next.dataset.view !== main.dataset.view) {
    document.body.dataset.refresh = page.body.dataset.refresh ?? "";
    main.replaceWith(next);
    focusOn(next.querySelector("h1"));
    scrollTo(0, 0);
    document.dispatchEvent(new Event("viewchange"));
    return;
  }
  const news = new Set();
  for (const part of document.querySelectorAll("[data-live][id]")) {
    const fresh = page.getElementById(part.id);
    if (!fresh || fresh.isEqualNode(part)) continue;
    if (fresh.dataset.live !== part.dataset.live) news.add(fresh.dataset.live);
    replace(part, fresh);
  }
  if (news.size) say([...news].join(". "));
}

const pressable = "a, button, input, summary";

function focusOn(heading) {
  heading.tabIndex = -1;
  heading.focus({ preventScroll: true });
}

function replace(part, fresh) {
  const at = [...part.querySelectorAll(pressable)].indexOf(document.activeElement), whole = part === document.activeElement;
  part.replaceWith(fresh);
  if (whole) focusOn(fresh);
  if (at >= 0) fresh.querySelectorAll(pressable)[at]?.focus({ preventScroll: true });
}

let next, failures = 0;

function plan() {
  clearTimeout(next);
  const seconds = Number(document.body.dataset.refresh);
  if (seconds && !document.hidden) next = setTimeout(refresh, seconds * 1000 * 2 ** Math.min(failures, 4));
}

async function refresh() {
  clearTimeout(next);
  try {
    show(await load("GET", location.href));
    failures = 0;
  } catch {
    failures++; // keep the page; its relative times show that it is stale
  }
  plan();
}

document.addEventListener("visibilitychange", () => { if (!document.hidden && document.body.dataset.refresh) refresh(); });
plan();

document.addEventListener("submit", async (event) => {
  const form = event.target;
  if (!("live" in form.dataset)) return;
  event.preventDefault();
  const state = form.querySelector(".state");
  state.className = "state busy";
  state.textContent = form.dataset.busy ?? texts.checking;
  clearTimeout(next);
  try {
    show(await load("POST", form.action, new URLSearchParams(new FormData(form))));
  } catch {
    location.reload();
  }
  plan();
});
