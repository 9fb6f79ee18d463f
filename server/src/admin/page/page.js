// Keeps the status page of the server or of a Cluster up to date, and shows a warning if the node does not respond.
"use strict";

const INTERVAL_MS = 2000;
/** A refresh that takes this long causes the warning, so the page never looks current when it is 5 s old. */
const LATE_MS = 2500;
const TIMEOUT_MS = Number(document.documentElement.dataset.timeoutMs ?? 5000);
/** The headers of each refresh. The page of a Cluster adds its token. */
const headers = new Headers();
let updated = new Date();

/** @type {(page: Document, selector: string) => HTMLElement} */
function element(page, selector) {
  const found = page.querySelector(selector);
  if (!(found instanceof HTMLElement)) throw new Error(`the page has no ${selector}`);
  return found;
}

/**
 * Changes the existing elements in place, so that selections, the focus and scrolled tables stay as they are.
 * @type {(old: ChildNode, fresh: ChildNode) => void}
 */
function patch(old, fresh) {
  if (!(old instanceof Element && fresh instanceof Element)) {
    if (old.nodeValue !== fresh.nodeValue) old.nodeValue = fresh.nodeValue;
    return;
  }

  for (const name of old.getAttributeNames()) {
    if (!fresh.hasAttribute(name)) old.removeAttribute(name);
  }
  for (const { name, value } of fresh.attributes) {
    if (old.getAttribute(name) !== value) old.setAttribute(name, value);
  }
  patchChildren(old, [...fresh.childNodes]);
}

/** @type {(node: ChildNode) => string} */
function idOf(node) {
  return node instanceof Element ? node.id : "";
}

/**
 * Only inserts and removes children, because an element that is moved loses its focus.
 * @type {(parent: Element, children: ChildNode[]) => void}
 */
function patchChildren(parent, children) {
  const ids = new Set(children.map(idOf));
  for (const child of Array.from(parent.children)) {
    if (child.id && !ids.has(child.id)) child.remove();
  }

  const remaining = [...parent.childNodes];
  for (const child of children) {
    // A node without an id has no counterpart beyond the next element that has an id.
    const id = idOf(child);
    const index = remaining.findIndex((old) => (id ? idOf(old) === id : idOf(old) || old.nodeName === child.nodeName));
    const match = remaining[index];

    if (match && idOf(match) === id) {
      for (const skipped of remaining.splice(0, index)) skipped.remove();
      remaining.shift();
      patch(match, child);
    } else {
      parent.insertBefore(child, remaining[0] ?? null);
    }
  }
  for (const surplus of remaining) surplus.remove();
}

/**
 * Adds the address under which the browser reaches the node, which may be that of a proxy.
 * @type {(page: Document) => void}
 */
function fillInAddress(page) {
  for (const blank of page.querySelectorAll("[data-address]")) blank.textContent = location.origin + location.pathname;
}

function noteUpdate() {
  updated = new Date();
  element(document, "#stale").hidden = true;
  document.querySelector("#updated")?.replaceChildren(`Updated ${updated.toLocaleTimeString()}`);
}

function warn() {
  const stale = element(document, "#stale");
  stale.textContent = `The node is not responding. This page shows its state at ${updated.toLocaleTimeString()}.`;
  stale.hidden = false;
  document.title = "Not responding - Raftyard";
}

async function update() {
  const lateness = setTimeout(warn, LATE_MS);
  try {
    const signal = AbortSignal.timeout(TIMEOUT_MS);
    const response = await fetch(location.href, { headers, cache: "no-store", signal });
    if (!response.ok) throw new Error(response.statusText);

    const fresh = new DOMParser().parseFromString(await response.text(), "text/html");
    fillInAddress(fresh);

    // A proxy may respond with its own page, such as a login form, for which this throws.
    patch(element(document, "main"), element(fresh, "#stale + main"));
    document.title = fresh.title;
    noteUpdate();
  } catch {
    warn();
  } finally {
    clearTimeout(lateness);
  }
}

async function refresh() {
  await update();
  setTimeout(refresh, INTERVAL_MS);
}

fillInAddress(document);
noteUpdate();
setTimeout(refresh, INTERVAL_MS);
