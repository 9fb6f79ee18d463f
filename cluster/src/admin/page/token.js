// Lets the operator give the handler's token. The browser keeps it until the tab is closed, and it never appears in a URL.
// This script follows page.js, whose refreshes then send the token.

const TOKEN_ITEM = "raftyard-token";

const tokenForm = element(document, "#token");
const tokenField = /** @type {HTMLInputElement} */ (element(document, "#token input"));

/** @type {(token: string) => Promise<void>} */
async function showKeys(token) {
  headers.set("authorization", `Bearer ${token}`);
  await update();
  // A node that does not respond has not judged the token.
  if (!element(document, "#stale").hidden) return;

  if (document.querySelector("#keys-hidden")) {
    headers.delete("authorization");
    sessionStorage.removeItem(TOKEN_ITEM);
    tokenField.setCustomValidity("This is not the node's token.");
    tokenField.reportValidity();
    return;
  }

  sessionStorage.setItem(TOKEN_ITEM, token);
  tokenField.value = "";
  tokenField.disabled = tokenField.hidden = true;
  element(document, "#token button").textContent = "Hide keys";
}

tokenField.addEventListener("input", () => tokenField.setCustomValidity(""));
tokenForm.addEventListener("submit", (event) => {
  event.preventDefault();
  if (!tokenField.hidden) return showKeys(tokenField.value.trim());

  sessionStorage.removeItem(TOKEN_ITEM);
  location.reload();
});

// The node does not repeat a searched key to a caller without the token.
const searchField = /** @type {HTMLInputElement} */ (element(document, "[name=key]"));
searchField.value = new URLSearchParams(location.search).get("key") ?? "";

const savedToken = sessionStorage.getItem(TOKEN_ITEM);
if (savedToken) showKeys(savedToken);
