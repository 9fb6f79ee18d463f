// The browser's part of scripts/pages/cluster_page.sh.
"use strict";

const assert = require("node:assert/strict");
const { spawn } = require("node:child_process");
const { once } = require("node:events");
const fs = require("node:fs");
const net = require("node:net");
const { chromium } = require("playwright-core");
const { PATIENCE_MS, collectFaults, freePorts, look } = require("./browser.cjs");

/** @typedef {import("playwright-core").Page} Page */
/** @typedef {Awaited<ReturnType<typeof startNode>>} ClusterNode */

const [executablePath, program, out] = process.argv.slice(2);
const TOKEN = "0123456789abcdef";
const ZONE = "<u>east</u>";
const KEYS = ['"><img><script>console.log(1)</script>', "</script><u>a&amp;b+c", "größe#1"];

/**
 * @param {string} home
 * @param {number} id
 * @param {number[]} ports Three for each node.
 */
async function startNode(home, id, ports) {
  const addresses = ports.map((port) => `127.0.0.1:${port}`);
  const [listen, clients, admin] = addresses.slice(3 * (id - 1));
  const flags = { id, listen, clients, admin, join: addresses[0], dir: `${home}/${id}`, "token-file": `${home}/token` };
  const args = Object.entries(flags).flatMap(([name, value]) => [`--${name}`, String(value)]);

  const child = spawn(program, ["node", "--exit-with-parent", ...args]);
  child.stderr.pipe(fs.createWriteStream(`${out}/cluster-node-${id}.log`));
  const exited = once(child, "exit");
  await Promise.race([once(child.stdout, "data"), exited]);

  async function kill() {
    child.kill("SIGKILL");
    await exited;
  }
  return { id, listen, clientPort: ports[3 * id - 2], url: `http://${admin}/`, kill };
}

/** @type {(node: ClusterNode, request: string) => Promise<void>} */
async function ask(node, request) {
  const socket = net.connect(node.clientPort, "127.0.0.1");
  socket.write(`${request}\n`);

  const [reply] = await once(socket, "data");
  socket.destroy();
  assert.match(String(reply), /^ok/);
}

/** @type {(node: ClusterNode, body: string) => Promise<string>} */
async function command(node, body) {
  const headers = { authorization: `Bearer ${TOKEN}` };
  const response = await fetch(`${node.url}command`, { method: "POST", headers, body });

  const text = await response.text();
  assert(response.ok, text);
  return text;
}

/** @type {(nodes: ClusterNode[]) => Promise<void>} */
async function createCluster([first, second, third, fourth]) {
  await ask(first, `create 1 ${first.listen} 2 ${second.listen} 3 ${third.listen}`);
  await command(first, "balancing pause");

  for (const key of KEYS) {
    await ask(first, `put ${key} value`);
    await ask(first, `split ${key}`);
  }
  await command(first, `add 4 ${fourth.listen} ${ZONE}`);
}

/** @type {(page: Page, key: string, position: number) => Promise<void>} */
async function checkSearch(page, key, position) {
  await page.getByLabel("Key").fill(key);
  await page.keyboard.press("Enter");
  await page.waitForURL((url) => url.searchParams.get("key") === key);

  await page.locator("#found").waitFor();
  const column = page.locator(".columns a").nth(position);
  const partition = await page.locator("#found td").first().innerText();
  assert.match(String(await column.getAttribute("title")), new RegExp(`^Partition ${partition} `));
  assert.equal(await page.getByLabel("Key").inputValue(), key);
  assert.equal(await page.locator("u, img, main script").count(), 0, "a key or a zone has become markup");
}

/** @type {(page: Page) => Promise<void>} */
async function assertKeysAreHidden(page) {
  await page.getByText("Enter the token").waitFor();
  assert(!(await page.content()).includes("console.log(1)"), "the page has a key");
  assert.equal(await page.locator("#found, .columns .found").count(), 0, "the page has searched");
}

/** @type {(page: Page, token: string) => Promise<void>} */
async function enterToken(page, token) {
  await page.getByLabel("Token").fill(token);
  await page.keyboard.press("Enter");
}

/** @type {(page: Page, url: string) => Promise<void>} */
async function checkToken(page, url) {
  for (const query of ["?key=a", "?from=1&to=2", ""]) {
    await page.goto(url + query);
    await assertKeysAreHidden(page);
  }
  await look(page, `${out}/cluster-without-token`, "needs the token");

  await enterToken(page, `${TOKEN}0`);
  await page.locator("#token input:invalid").waitFor();
  await assertKeysAreHidden(page);

  await enterToken(page, TOKEN);
  await page.getByRole("button", { name: "Hide keys" }).click();
  await assertKeysAreHidden(page);

  await enterToken(page, TOKEN);
  await page.getByRole("button", { name: "Hide keys" }).waitFor();
  assert.equal(page.url(), url);
}

/** @type {(page: Page) => Promise<void>} */
async function checkKeys(page) {
  for (const text of [ZONE, KEYS[1]]) {
    await page.getByText(text).first().waitFor();
  }
  for (const [index, key] of KEYS.entries()) {
    await checkSearch(page, key, index + 1);
  }

  await page.locator(".columns a").nth(2).click();
  await page.getByText("1 of 4 partitions").waitFor();
  await page.getByText("Show all").click();
  await page.waitForURL((url) => url.search === "");
}

/**
 * The page must show each failure without a navigation.
 * @type {(page: Page, nodes: ClusterNode[]) => Promise<void>}
 */
async function checkFailures(page, [, second, third]) {
  await page.getByLabel("Key").fill("half a ke");

  await third.kill();
  await page.locator("#node-3.critical").waitFor();
  await look(page, `${out}/cluster-dead-node`, "Node 3 is silent");

  await second.kill();
  await look(page, `${out}/cluster-no-catalog`, `cannot reach it at ${second.listen}`);
  assert.equal(await page.title(), "Catalog unreachable - Raftyard");
  assert.equal(await page.locator("input:focus").inputValue(), "half a ke", "a refresh has disturbed the typing");

  await checkSearch(page, "\\x00", 0);
  assert.equal(await page.evaluate(() => window.scrollY), 0, "the result is out of sight");
}

/** @type {(page: Page, nodes: ClusterNode[]) => Promise<void>} */
async function check(page, nodes) {
  const [first] = nodes;
  const faults = collectFaults(page, first.url);
  page.setDefaultTimeout(PATIENCE_MS);

  await page.route("**/large", (route) => route.fulfill({ path: `${out}/cluster-large.html` }));
  await page.goto(`${first.url}large`);
  await look(page, `${out}/cluster-large`, "100,000 partitions");

  await page.goto(first.url);
  await page.getByText("Not in a cluster").waitFor();
  await createCluster(nodes);
  await page.locator("#node-4.good", { hasText: /io_uring|epoll/ }).waitFor();
  await checkToken(page, first.url);
  await look(page, `${out}/cluster-healthy`, "4 partitions in key order");

  await checkKeys(page);
  await checkFailures(page, nodes);
  assert.deepEqual(faults, []);

  await first.kill();
  await page.getByText("is not responding").waitFor();
}

async function main() {
  const home = fs.mkdtempSync(`${out}/nodes-`);
  fs.writeFileSync(`${home}/token`, TOKEN);

  const browser = await chromium.launch({ executablePath });
  const ports = await freePorts(12);
  const nodes = await Promise.all([1, 2, 3, 4].map((id) => startNode(home, id, ports)));
  try {
    await check(await browser.newPage(), nodes);
  } finally {
    await Promise.all([browser.close(), ...nodes.map((node) => node.kill())]);
    fs.rmSync(home, { recursive: true });
  }
}

main();
