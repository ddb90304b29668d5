// What pages do beyond HTML: they copy, their times count on, and news come without a reload.
// All pages work without this script.
//
//   data-copy="TEXT"      on a button: copies the text
//   time[data-counts]     a moment, shown as "20 seconds ago"; ="down": "in 40 seconds", and then "in a moment"
//   body[data-refresh]    how often to look for news, in seconds
//   [data-live][id]       a part that news may replace; ="WORDS": said when they change
//   form[data-live]       is sent without a reload, and the reply is news
//   main[data-view]       what the page is about; if that changes, the whole page does
//
// The scripts of the set-up page and the console are appended when this file is served. The
// document receives a "viewchange" event after a refresh has replaced the main element.
"use strict";

// == Saying ==

let silence;

// say has a few words read out, and shows them if the page does not.
function say(text, shown) {
  const line = document.querySelector(".says");
  if (!line) return;
  clearTimeout(silence);
  line.textContent = ""; // without a change, nothing is read out
  line.classList.toggle("spoken", !shown);
  silence = setTimeout(() => {
    line.textContent = text;
    silence = setTimeout(() => { line.textContent = ""; }, 5000);
  }, 50);
}

// == Copying ==

async function copy(text) {
  const tooLate = new Promise((_, reject) => setTimeout(reject, 1000)); // some browsers wait for a permission
  try {
    await Promise.race([navigator.clipboard.writeText(text), tooLate]);
    return true;
  } catch {
    return copySelected(text); // plain http, or a frame that may not use the clipboard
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

// == Times ==

let ahead = 0; // of the server's clock, in milliseconds

function setClock(page) {
  const now = Date.parse(page.querySelector("meta[name=time]")?.content);
  if (now) ahead = now - Date.now();
}

const texts = document.documentElement.dataset;
const relative = new Intl.RelativeTimeFormat(document.documentElement.lang, { numeric: "always" });

// moment says in how many seconds something is, in its largest unit.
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

// == News ==

// load gets a page. The policy forbids to parse text as HTML, and lets a request do it.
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

// show takes over what changed. Nothing else moves, and the focus stays where it is.
function show(page) {
  setClock(page);
  countOn(page);
  const main = document.querySelector("main"), next = page.querySelector("main");
  document.title = page.title;
  // The provider may answer late that it can make the change. Whoever is copying records goes on.
  if (next.dataset.view !== main.dataset.view && next.dataset.view !== main.dataset.view + "-click") {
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
    failures++; // the page stays as it is, and its times show how old it is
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
