// The browser's part of scripts/pages/cluster_page.sh.
"use strict";

const assert = require("node:assert/strict");
const { randomBytes } = require("node:crypto");
const fs = require("node:fs");
const net = require("node:net");
const path = require("node:path");
const { chromium } = require("playwright-core");
const { PATIENCE_MS, collectFaults, look } = require("./browser.cjs");
const { TOKEN, prepareNodes, startProxy, waitUntil } = require("./cluster_nodes.cjs");

/** @typedef {import("playwright-core").Page} Page */
/** @typedef {InstanceType<typeof import("./cluster_nodes.cjs").ClusterNode>} ClusterNode */

const [executablePath, program, out] = process.argv.slice(2);
const ZONE = "<u>east</u>";
/** The zones of the nodes 1 to 5. */
const ZONES = ["north", "south", ZONE, "north", "south"];
const KEYS = ['x"><img><script>console.log(1)</script>', "x</script><u>a&amp;b+c", "xgröße#1"];
/** These keys follow the others, and are more than the table shows. */
const LONG_KEYS = Array.from({ length: 30 }, (_, index) => `y/${"tenant/0123456789/".repeat(8)}${100 + index}`);
const LARGEST = LONG_KEYS[28];
const READS_PER_SECOND = 20;

/** @type {(page: Page, selector: string, text: string | RegExp) => Promise<void>} */
async function waitForText(page, selector, text) {
  await page.locator(selector, { hasText: text }).first().waitFor();
}

/** @type {(page: Page, name: string) => Promise<string>} */
function total(page, name) {
  return page.locator(".totals .card", { hasText: name }).locator(".value").innerText();
}

/** @type {(page: Page) => Promise<string[]>} */
function listedKeys(page) {
  return page.locator("#keys td:nth-child(2)").allInnerTexts();
}

/** @type {(page: Page) => Promise<void>} */
async function waitForRefresh(page) {
  const before = await page.locator("#updated").innerText();
  await page.locator("#updated", { hasNotText: before }).waitFor();
}

/**
 * Follows a link, and waits until the new page has sent the token.
 * @type {(page: Page, link: import("playwright-core").Locator) => Promise<void>}
 */
async function follow(page, link) {
  await Promise.all([page.waitForEvent("load"), link.click()]);
  await page.getByRole("button", { name: "Hide keys" }).waitFor();
}

/**
 * Creates the cluster with the command that the page offers.
 * @type {(page: Page, nodes: ClusterNode[]) => Promise<void>}
 */
async function createCluster(page, nodes) {
  const [first, ...others] = nodes;
  const describe = (/** @type {ClusterNode} */ node) => `${node.id} ${node.listen} ${ZONES[node.id - 1]}`;

  await page.goto(first.url);
  await look(page, `${out}/cluster-not-created`, "Not in a cluster");
  assert(!(await page.locator("main").innerText()).includes("`"), "the page has raw backticks");

  const offered = await page.locator("pre", { hasText: " create " }).innerText();
  assert.equal(offered, `raftyard partitions ${first.url} create 1 ${first.listen}`);
  await first.command([...offered.split(" ").slice(3), ZONES[0], ...others.map(describe)].join(" "));
  await first.command("balancing pause");

  for (const key of KEYS) {
    await first.ask(`put ${key} value`);
    await first.command(`split ${key}`);
  }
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
  for (const query of ["?key=a", "?start=2&sort=key", ""]) {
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

  await follow(page, page.locator(".columns a").nth(2));
  await page.getByText("1 of 4 partitions").waitFor();
  await follow(page, page.getByText("Show all"));
  assert.equal(await page.locator(".columns a").count(), 4);
}

/** @type {(page: Page, node: ClusterNode) => Promise<void>} */
async function checkLongKeys(page, node) {
  await node.ask(`put ${LARGEST} ${randomBytes(100_000).toString("hex")}`);
  for (const key of LONG_KEYS) {
    await node.command(`split ${key}`);
  }

  await page.goto(`${node.url}?sort=key`);
  await waitForText(page, "#keys td", "größe");
  await look(page, `${out}/cluster-long-keys`, "34 partitions in key order");
  assert.equal(new Set(await listedKeys(page)).size, 25, "different keys look equal");

  await page.setViewportSize({ width: 390, height: 800 });
  const rightEdges = (/** @type {Element[]} */ cells) => cells.map((cell) => cell.getBoundingClientRect().right);
  assert(Math.max(...(await page.locator("#keys td").evaluateAll(rightEdges))) <= 390, "a figure is out of sight");
  await page.locator("#keys").screenshot({ path: `${out}/cluster-long-keys-390.png` });
  await page.setViewportSize({ width: 1280, height: 800 });
}

/** @type {(page: Page, node: ClusterNode) => Promise<void>} */
async function checkZoom(page, node) {
  await checkSearch(page, `${LONG_KEYS[5]}/name`, 9);
  await follow(page, page.locator(".columns .found"));
  await page.getByText("1 of 34 partitions").waitFor();
  const before = await page.locator("#keys td").first().innerText();

  await node.command("split a");
  await page.getByText("1 of 35 partitions").waitFor();
  assert.equal(await page.locator("#keys td").first().innerText(), before, "the zoom shows another partition");
  assert.equal(await page.locator("#found, .columns .found").count(), 2, "the zoom has lost the search");
}

/** @type {(page: Page, node: ClusterNode) => Promise<void>} */
async function checkUnderLoad(page, node) {
  const keys = LONG_KEYS.filter((key) => key !== LARGEST);
  const socket = net.connect(node.clientPort, "127.0.0.1").resume();
  let reads = 0;
  const reader = setInterval(() => socket.write(`get ${keys[reads++ % keys.length]}\n`), 1000 / READS_PER_SECOND);

  try {
    await follow(page, page.getByText("Show all"));
    const isLoadRight = async () => Math.abs(Number(await total(page, "Load")) / READS_PER_SECOND - 1) <= 0.15;
    await waitUntil("the whole load", isLoadRight);

    await follow(page, page.getByRole("link", { name: "Size", exact: true }));
    await waitUntil("the largest partition", async () => (await listedKeys(page))[0].endsWith('128"'));

    // The load keeps changing the columns and the rows.
    const table = page.locator("#keys .scroll");
    await page.locator(".columns a").nth(10).focus();
    await table.evaluate((element) => element.scrollTo(0, 90));
    await node.command("split b");
    await page.getByText("36 partitions").waitFor();
    await waitForRefresh(page);

    assert.equal(await page.locator(".columns a:focus").count(), 1, "a refresh has dropped the focus");
    assert.equal(await table.evaluate((element) => element.scrollTop), 90, "a refresh has scrolled the table");
  } finally {
    clearInterval(reader);
    socket.end();
  }
}

/** @type {(page: Page, node: ClusterNode) => Promise<void>} */
async function checkBackups(page, node) {
  await node.ask("backup");
  await waitForText(page, "#events li", `Backup 1 on node ${node.id} has completed`);

  // This backup waits for its client.
  await node.command("--client backup");
  await waitUntil("the cancellation", async () => (await node.post("cancel-backup 2")).ok);
  await waitForText(page, "#events li", `Backup 2 on node ${node.id} was cancelled`);
}

/** @type {(page: Page, node: ClusterNode) => Promise<void>} */
async function checkDrains(page, node) {
  await node.command("drain 3");
  await look(page, `${out}/cluster-stuck-drain`, `Node 3 is the only usable node of the zone "${ZONE}"`);
  await waitForText(page, "#operations li", "drain node 3");
  await node.command("activate 3");

  await node.command("drain 4");
  await waitForText(page, "#events li", "The drain of node 4 is complete");
  await node.command("activate 4");
}

/**
 * The page's clock is simulated, so the speed of the host does not matter.
 * @type {(page: Page, node: ClusterNode) => Promise<void>}
 */
async function checkFrozenNode(page, node) {
  await page.clock.install();
  await page.goto(node.url);
  await page.clock.pauseAt(await page.evaluate(() => Date.now() + 1000));
  await page.locator("#stale").waitFor({ state: "hidden" });

  node.child?.kill("SIGSTOP");
  try {
    await page.clock.runFor(5000);
    assert(await page.getByText("is not responding").isVisible(), "the page of a frozen node has no warning");
    await page.screenshot({ path: `${out}/cluster-frozen.png` });
  } finally {
    node.child?.kill("SIGCONT");
  }

  await page.clock.resume();
  await page.locator("#stale").waitFor({ state: "hidden" });
}

/** @type {(page: Page, node: ClusterNode) => Promise<void>} */
async function checkProxy(page, node) {
  const proxy = await startProxy(node);

  try {
    await page.goto(proxy.url);
    await enterToken(page, TOKEN);
    await page.getByRole("button", { name: "Hide keys" }).waitFor();
    await checkSearch(page, "a", 1);
    await follow(page, page.locator(".columns .found"));

    const targets = (/** @type {HTMLAnchorElement[]} */ links) => links.map((link) => link.href);
    for (const target of await page.locator("a").evaluateAll(targets)) {
      assert(target.startsWith(proxy.url), `${target} bypasses the proxy`);
    }

    for (const failure of [
      { status: 504, html: "<h1>Gateway Timeout</h1>" },
      { status: 200, html: "<title>Login</title><main><h1>Please log in</h1></main>" },
    ]) {
      await page.locator("#stale").waitFor({ state: "hidden" });
      proxy.failure = failure;
      await page.getByText("is not responding").waitFor();
      assert.equal(await page.locator("#nodes").count(), 1, "the proxy's page has replaced the status");
      proxy.failure = undefined;
    }
  } finally {
    proxy.close();
  }
}

/**
 * The page must show each failure without a navigation.
 * @type {(page: Page, nodes: ClusterNode[]) => Promise<void>}
 */
async function checkFailures(page, nodes) {
  const [first] = nodes;
  await first.command("balancing resume");
  await waitUntil("data on all nodes", async () => (await first.status()).nodes.every((node) => node.replicas > 0));
  await first.command("balancing pause");
  await waitUntil("the end of the moves", async () => (await first.status()).is_settled);

  const { voters } = (await first.status()).catalog;
  const [ownVoter, lastVoter, otherVoter] = nodes.filter((node) => voters.includes(node.id));
  const [restarted, other] = nodes.filter((node) => !voters.includes(node.id));
  await page.goto(ownVoter.url);
  await enterToken(page, TOKEN);
  await page.getByRole("button", { name: "Hide keys" }).waitFor();
  await page.getByLabel("Key").fill("half a ke");

  await other.kill();
  await page.locator(`#node-${other.id}.critical`).waitFor();
  await look(page, `${out}/cluster-dead-node`, `The repair of node ${other.id} starts in about`);

  await Promise.all([restarted.kill(), otherVoter.kill()]);
  await waitUntil("three failures", async () => (await page.locator("article.critical").count()) === 3);
  await waitForText(page, "h1", "Partitions unavailable");
  await waitUntil("one piece of advice", async () => (await page.locator("#problems li p").count()) === 1);
  await look(page, `${out}/cluster-outage`, "run recover");

  await lastVoter.kill();
  await look(page, `${out}/cluster-no-catalog`, `cannot reach it at ${lastVoter.listen}`);
  await waitForText(page, "#events li", "has lost contact with the catalog");
  await waitUntil("the title", async () => (await page.title()) === "Catalog unreachable - Raftyard");
  assert.equal(await page.locator("input:focus").inputValue(), "half a ke", "a refresh has disturbed the typing");

  await checkSearch(page, "\\x00", 0);
  assert.equal(await page.evaluate(() => window.scrollY), 0, "the result is out of sight");

  await restarted.start();
  await page.goto(restarted.url);
  await look(page, `${out}/cluster-restarted`, "from before a restart");
  assert.equal(await total(page, "Data"), "Unknown");
  assert.doesNotMatch(await page.locator("main").innerText(), /\b0 B\b|Replicas\s+0\b/);

  await lastVoter.start();
  await page.goto(ownVoter.url);
  await waitForText(page, "#events li", "The catalog is reachable again");

  await ownVoter.kill();
  await page.getByText("is not responding").waitFor();
}

/**
 * Creates a cluster of one node, and opens its page with the token.
 * @type {(page: Page, node: ClusterNode) => Promise<void>}
 */
async function openSingleNode(page, node) {
  await node.command(`create ${node.id} ${node.listen}`);
  await page.goto(node.url);
  await enterToken(page, TOKEN);
  await page.getByRole("button", { name: "Hide keys" }).waitFor();
}

/**
 * No other replica can replace the only copy, so its quarantine lasts.
 * @type {(page: Page, node: ClusterNode) => Promise<void>}
 */
async function checkQuarantine(page, node) {
  const value = randomBytes(3000).toString("base64");
  await node.start();
  await openSingleNode(page, node);
  await node.command("split m");
  await node.ask(`put n ${value}`);

  // A restart moves the value into a table.
  await node.kill("SIGTERM");
  await node.start();
  await node.ask("get n");
  await node.kill("SIGTERM");
  assert(corruptTables(node.store, value.slice(1000, 1024)) > 0, "no table has the value");

  await node.start();
  assert.match(await node.send("get n"), /^error/);
  await look(page, `${out}/cluster-quarantine`, "Quarantined replicas");
  await waitForText(page, "#problems li", "has no sound copy");
  await waitForText(page, `#node-${node.id}`, "quarantined");
  await page.locator("h1.critical").waitFor();
}

/** @type {(store: string, text: string) => number} */
function corruptTables(store, text) {
  const files = fs.readdirSync(store, { recursive: true, withFileTypes: true }).filter((entry) => entry.isFile());
  let count = 0;

  for (const file of files.filter((entry) => !/^journal|\.(log|trash)$/.test(entry.name))) {
    const name = path.join(file.parentPath, file.name);
    const content = fs.readFileSync(name);
    const offset = content.indexOf(text);
    if (offset < 0) continue;

    content[offset] ^= 1;
    fs.writeFileSync(name, content);
    count++;
  }
  return count;
}

/**
 * The store gets a small volume in a mount namespace of the node.
 * @type {(page: Page, node: ClusterNode) => Promise<void>}
 */
async function checkFullDisk(page, node) {
  const mount = 'mkdir -p "$0" && mount -t tmpfs -o size=64m none "$0" && exec "$@"';
  await node.start(["unshare", "--map-root-user", "--mount", "sh", "-c", mount, node.store]);
  await node.command(`create ${node.id} ${node.listen}`);
  await node.ask("put old value");

  // These problems name no key, so the page gets no token.
  await page.goto(node.url);
  await waitForText(page, `#node-${node.id}.good`, "of 64.0 MiB used");

  // This leaves half of the store's reserve.
  const volume = `/proc/${node.child?.pid}/root${node.store}`;
  const filler = `${volume}/filler`;
  const { bavail, bsize } = fs.statfsSync(volume);
  fs.writeFileSync(filler, Buffer.alloc(bavail * bsize - (8 << 20)));

  await waitForText(page, "h1.critical", "Partitions full");
  await waitForText(page, "#problems li", "is full, and serves only reads and deletions");
  await waitForText(page, "#problems li", new RegExp(`The store of node ${node.id} is \\d+% full`));
  assert.match(await node.send("put new value"), /^error/);
  assert.match(await node.send("get old"), /^ok value/);

  assert.throws(() => fs.appendFileSync(filler, Buffer.alloc(64 << 20)), { code: "ENOSPC" });
  await waitForText(page, `#node-${node.id}`, /(9\d|100)% of 64.0 MiB used/);
  await look(page, `${out}/cluster-full-disk`, "MiB used");
  assert.equal(await page.locator(`h1.good, #node-${node.id}.good`).count(), 0, "a full node looks healthy");
  await waitForText(page, `#node-${node.id}`, "low on space");
  await waitForText(page, "td .badge", /^full$/);

  fs.rmSync(filler);
  await page.locator("h1.good").waitFor();
  await node.ask("put new value");
}

/** @type {(newPage: () => Promise<Page>, nodes: ClusterNode[]) => Promise<void>} */
async function checkCluster(newPage, nodes) {
  const [first, second] = nodes;
  const page = await newPage();
  const faults = collectFaults(page, first.url);
  await Promise.all(nodes.map((node) => node.start()));

  await page.route("**/large", (route) => route.fulfill({ path: `${out}/cluster-large.html` }));
  await page.goto(`${first.url}large`);
  await look(page, `${out}/cluster-large`, "100,000 partitions");

  await createCluster(page, nodes);
  await page.locator("#node-5.good", { hasText: /io_uring|epoll/ }).waitFor();
  await checkToken(page, first.url);
  await look(page, `${out}/cluster-healthy`, "4 partitions in key order");

  await checkKeys(page);
  await checkLongKeys(page, first);
  await checkZoom(page, first);
  await checkUnderLoad(page, first);
  await checkBackups(page, second);
  await checkDrains(page, first);
  assert.deepEqual(faults, []);

  await checkProxy(await newPage(), first);
  await checkFrozenNode(await newPage(), first);
  await checkFailures(await newPage(), nodes);
}

async function main() {
  const site = { program, home: fs.mkdtempSync(`${out}/nodes-`), logs: out };
  const browser = await chromium.launch({ executablePath });
  /** @type {ClusterNode[]} */
  const nodes = [];
  /** @type {Page | undefined} */
  let page;

  // An earlier page would keep refreshing.
  async function newPage() {
    await page?.close();
    page = await browser.newPage();
    page.setDefaultTimeout(PATIENCE_MS);
    return page;
  }

  /** @param {number[]} ids */
  async function replaceNodes(ids) {
    await Promise.all(nodes.splice(0).map((node) => node.kill()));
    nodes.push(...(await prepareNodes(site, ids)));
    return nodes;
  }

  try {
    await checkCluster(newPage, await replaceNodes([1, 2, 3, 4, 5]));
    await checkQuarantine(await newPage(), (await replaceNodes([6]))[0]);
    await checkFullDisk(await newPage(), (await replaceNodes([7]))[0]);
  } catch (error) {
    await page?.screenshot({ path: `${out}/cluster-failure.png`, fullPage: true });
    throw error;
  } finally {
    await Promise.all([browser.close(), replaceNodes([])]);
    fs.rmSync(site.home, { recursive: true });
  }
}

main();
