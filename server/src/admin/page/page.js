// Keeps the status page of the server or of a Cluster up to date, and shows a warning if the node does not respond.
"use strict";

const INTERVAL_MS = Number(document.documentElement.dataset.intervalMs ?? 2000);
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
 * Replaces only what differs, so that selections, the focus and scrolled tables stay as they are.
 * @type {(old: ChildNode, fresh: ChildNode) => void}
 */
function patch(old, fresh) {
  if (old.childNodes.length !== fresh.childNodes.length || !old.cloneNode().isEqualNode(fresh.cloneNode())) {
    old.replaceWith(fresh);
    return;
  }
  [...fresh.childNodes].forEach((child, place) => patch(old.childNodes[place], child));
}

async function update() {
  const stale = element(document, "#stale");
  try {
    const response = await fetch(location.href, { headers, signal: AbortSignal.timeout(TIMEOUT_MS) });
    if (!response.ok) throw new Error(response.statusText);
    const fresh = new DOMParser().parseFromString(await response.text(), "text/html");
    patch(element(document, "main"), element(fresh, "main"));
    document.title = fresh.title;
    updated = new Date();
    stale.hidden = true;
  } catch {
    document.title = "Not responding - Raftyard";
    stale.textContent = `The node is not responding. This page shows its state at ${updated.toLocaleTimeString()}.`;
    stale.hidden = false;
  }
}

async function refresh() {
  await update();
  setTimeout(refresh, INTERVAL_MS);
}

setTimeout(refresh, INTERVAL_MS);
