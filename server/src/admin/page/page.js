// Keeps the page up to date, and says so when the node no longer answers.
"use strict";

const INTERVAL_MS = 2000;
const TIMEOUT_MS = 5000;
let updated = new Date();

// Replaces only what differs, so that selections, the focus and scrolled tables stay as they are.
function patch(old, fresh) {
  if (old.childNodes.length !== fresh.childNodes.length || !old.cloneNode().isEqualNode(fresh.cloneNode())) {
    old.replaceWith(fresh);
    return;
  }
  [...fresh.childNodes].forEach((child, place) => patch(old.childNodes[place], child));
}

async function refresh() {
  const stale = document.getElementById("stale");
  try {
    const response = await fetch(location.href, { signal: AbortSignal.timeout(TIMEOUT_MS) });
    if (!response.ok) throw new Error(response.statusText);
    const fresh = new DOMParser().parseFromString(await response.text(), "text/html");
    patch(document.querySelector("main"), fresh.querySelector("main"));
    document.title = fresh.title;
    updated = new Date();
    stale.hidden = true;
  } catch {
    document.title = "Not responding - Raftyard";
    stale.textContent = `The node is not responding. This page shows its state at ${updated.toLocaleTimeString()}.`;
    stale.hidden = false;
  }
  setTimeout(refresh, INTERVAL_MS);
}

setTimeout(refresh, INTERVAL_MS);
