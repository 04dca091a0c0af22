// Updates the page live over one event stream. Without this script, the page is still complete and reloads itself.
"use strict";

const SILENT_MS = 15000; // after this long without an event, the page warns that it may be stale
const FORMS = {
  seconds: { hour: "2-digit", minute: "2-digit", second: "2-digit" },
  clock: { hour: "2-digit", minute: "2-digit" },
  day: { weekday: "long", hour: "2-digit", minute: "2-digit" },
  "short-day": { weekday: "short", hour: "2-digit", minute: "2-digit" },
  date: { day: "numeric", month: "short", year: "numeric", hour: "2-digit", minute: "2-digit" },
};
const live = document.body.dataset.live;
const main = document.getElementById("main");
const connection = document.getElementById("connection");
let stream = null;
let lines = []; // the HTML lines of the main element, as sent by the server
let heardAt = Date.now();
let pause = 1000;

// time display

function localTimes(root) {
  for (const one of root.querySelectorAll("[data-at]")) {
    const words = new Date(one.dataset.at).toLocaleString("en-GB", FORMS[one.dataset.form]).replaceAll(",", "");
    one.textContent = one.dataset.form === "day" ? words.replace(/ (at )?/, " at ") : words;
  }
}

function warnIfSilent() {
  const silent = Math.floor((Date.now() - heardAt) / 1000);
  const stale = silent * 1000 > SILENT_MS;
  const text = `No connection for ${silent < 120 ? "a few seconds" : `${Math.floor(silent / 60)} minutes`}. This page is old.`;
  document.body.classList.toggle("stale", stale);
  if (stale && connection.textContent !== text) connection.textContent = text;
  connection.hidden = !stale;
}

// live updates

// Patch the old element to match the new one, preserving what the user has opened, typed, selected or scrolled.
function adapt(old, fresh) {
  if (old.nodeType !== Node.ELEMENT_NODE) {
    if (old.data !== fresh.data) old.data = fresh.data;
    return;
  }
  for (const { name } of [...old.attributes]) {
    if (name !== "open" && !fresh.hasAttribute(name)) old.removeAttribute(name);
  }
  for (const { name, value } of fresh.attributes) {
    if (name !== "open" && old.getAttribute(name) !== value) old.setAttribute(name, value);
  }
  if (old.nodeName === "SELECT") adaptOptions(old, fresh);
  else adaptChildren(old, fresh);
}

// No other option takes the place of a selected one that the server no longer offers. The user has to choose again.
function adaptOptions(old, fresh) {
  const [chosen] = old.selectedOptions;
  if (chosen && ![...fresh.options].some((one) => one.value === chosen.value)) {
    const gone = new Option(chosen.disabled ? chosen.text : `No longer available: ${chosen.text}`, chosen.value);
    gone.disabled = true;
    fresh.append(gone);
  }
  adaptChildren(old, fresh);
  if (chosen) old.value = chosen.value;
  requireOfferedOption(old);
}

function requireOfferedOption(select) {
  select.setCustomValidity(select.selectedOptions[0]?.disabled ? "This is no longer available. Choose another." : "");
}

// An element is never patched into one that submits something else.
function identify(node) {
  const isChoice = node.matches?.("option, button, [type=checkbox], [type=radio]");
  const names = ["id", "name", "action", "formaction", ...(isChoice ? ["value"] : [])];
  return names.map((name) => node.getAttribute?.(name) ?? "").join(" ").trim();
}

function adaptChildren(old, fresh) {
  const key = (node) => `${node.nodeName} ${identify(node)}`;
  let next = old.firstChild;
  for (const one of [...fresh.childNodes]) {
    let same = next;
    if (identify(one)) while (same && key(same) !== key(one)) same = same.nextSibling;
    if (!same || key(same) !== key(one)) {
      old.insertBefore(one, next);
      continue;
    }
    while (next !== same) { // the skipped nodes may match later; moving `same` itself would make it lose focus
      const skipped = next;
      next = next.nextSibling;
      if (identify(skipped)) old.append(skipped);
      else skipped.remove();
    }
    next = same.nextSibling;
    adapt(same, one);
  }
  while (next) {
    const gone = next;
    next = next.nextSibling;
    gone.remove();
  }
}

function show(news) {
  if (news.go) return location.replace(news.go);
  lines = news.lines.flatMap((one) => (typeof one === "string" ? one : lines.slice(one[0], one[0] + one[1])));
  const fresh = document.createElement("template");
  fresh.innerHTML = lines.join("\n");
  localTimes(fresh.content);
  const headline = () => main.querySelector("h1")?.textContent ?? "";
  const words = () => headline().replace(/\d+|about|less than a|minutes?|hours?|\s/g, "");
  const before = words();
  adaptChildren(main, fresh.content);
  if (words() !== before) document.getElementById(news.icon === "bad" ? "alarm" : "news").textContent = headline();
  document.title = news.title;
  document.getElementById("icon").href = `/icons/${news.icon}.svg`;
  return undefined;
}

function connect() {
  if (!live || stream || document.hidden) return;
  stream = new EventSource(live);
  const heard = () => { heardAt = Date.now(); pause = 1000; warnIfSilent(); };
  stream.addEventListener("beat", heard);
  stream.addEventListener("news", (event) => { show(JSON.parse(event.data)); heard(); });
  stream.addEventListener("signed-out", () => { disconnect(); setTimeout(() => location.reload(), 1000); });
  stream.onerror = () => { // reconnect explicitly, because browsers stop retrying after some errors
    disconnect();
    setTimeout(connect, pause);
    pause = Math.min(pause * 2, 10000);
  };
}

function disconnect() {
  stream?.close();
  stream = null;
}

// A hidden tab needs no updates, and browsers limit the number of connections.
document.addEventListener("visibilitychange", () => (document.hidden ? disconnect() : connect()));
window.addEventListener("pagehide", disconnect);
window.addEventListener("online", connect);
window.addEventListener("pageshow", () => {
  for (const one of document.querySelectorAll("[data-sent]")) one.removeAttribute("data-sent");
  markOutdatedPlan(); // the browser may have restored changed options
  connect();
});

// user actions

document.addEventListener("submit", (event) => {
  const token = event.target.elements.csrf;
  if (token) token.value = document.body.dataset.csrf;
  if (event.target.method !== "post") return;
  if ("sent" in event.target.dataset) event.preventDefault(); // ignore repeated clicks: a check can take a minute
  event.target.dataset.sent = "";
  event.submitter?.setAttribute("data-sent", "");
});

function encodeOptions(form) {
  return String(new URLSearchParams([...new FormData(form)].filter(([name]) => !["csrf", "planned"].includes(name))));
}

// A plan is true only of the options that it was made for. Links to its exports follow the form.
function markOutdatedPlan() {
  const form = document.querySelector("form[data-planned]");
  if (!form) return;
  const planned = form.cloneNode(true);
  planned.reset();
  main.classList.toggle("outdated", encodeOptions(form) !== encodeOptions(planned));
  for (const link of document.querySelectorAll("a[data-options]")) link.search = encodeOptions(form);
}

document.addEventListener("input", markOutdatedPlan);
document.addEventListener("input", (event) => event.target.nodeName === "SELECT" && requireOfferedOption(event.target));

async function copy(button) {
  const source = button.dataset.copy ? document.getElementById(button.dataset.copy) : button.parentNode.querySelector("code");
  try {
    await navigator.clipboard.writeText(source.textContent);
  } catch { // the Clipboard API is available only over HTTPS and on localhost
    getSelection().selectAllChildren(source);
    document.execCommand("copy");
  }
  document.getElementById("news").textContent = "Copied";
  button.dataset.copied = "";
  setTimeout(() => delete button.dataset.copied, 2000);
}

document.addEventListener("click", (event) => {
  const button = event.target.closest("[data-copy]");
  if (button) copy(button);
  const ticks = event.target.closest("[data-ticks]");
  for (const box of ticks?.form.querySelectorAll("[name^='cluster:']") ?? []) box.checked = ticks.dataset.ticks === "all";
  for (const menu of document.querySelectorAll(".menu[open]")) if (!menu.contains(event.target)) menu.open = false;
});

document.addEventListener("keydown", (event) => {
  const menu = document.querySelector(".menu[open]");
  if (event.key !== "Escape" || !menu) return;
  menu.open = false;
  menu.querySelector("summary").focus();
});

document.addEventListener("change", async (event) => { // load the selected file into its text field
  const [file] = event.target.dataset.into ? event.target.files : [];
  if (!file) return;
  const bytes = new Uint8Array(await file.arrayBuffer());
  const field = document.getElementById(event.target.dataset.into);
  const isDer = bytes[0] === 0x30 && bytes[1] >= 0x80; // not the character 0, followed by text
  const text = isDer
    ? `-----BEGIN CERTIFICATE-----\n${btoa(String.fromCharCode(...bytes))}\n-----END CERTIFICATE-----\n`
    : new TextDecoder().decode(bytes); // the server does not use a query or a PEM block with U+FFFD
  const isText = !text.includes("\0");
  field.value = isText ? text : "";
  event.target.setCustomValidity(isText ? "" : `${file.name} has a NUL byte, as in a UTF-16 or binary file. Save it as UTF-8.`);
  event.target.reportValidity();
  field.addEventListener("input", () => event.target.setCustomValidity(""), { once: true });
});

localTimes(document);
const zone = document.getElementById("zone");
if (zone) zone.textContent = `your time zone, ${Intl.DateTimeFormat().resolvedOptions().timeZone}`;
document.querySelector(".error[role=alert]")?.scrollIntoView({ block: "center" });
document.querySelector("[aria-invalid]")?.focus();
if (live) setInterval(warnIfSilent, 1000);
connect();
