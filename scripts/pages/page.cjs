// The browser's part of scripts/pages/page.sh.
"use strict";

const assert = require("node:assert/strict");
const { spawn, spawnSync } = require("node:child_process");
const { once } = require("node:events");
const fs = require("node:fs");
const net = require("node:net");
const { setTimeout: sleep } = require("node:timers/promises");
const { chromium } = require("playwright-core");
const { PATIENCE_MS, collectFaults, freePorts, look } = require("./browser.cjs");

const [executablePath, raftyard, out] = process.argv.slice(2);
const ZONE = "<i>east</i>";

/** @param {string} home */
async function startNodes(home) {
  const ports = await freePorts(9);
  const peers = [0, 1, 2].map((place) => `${place + 1}=127.0.0.1:${ports[place]}@${ports[place + 3]}`).join();
  return [0, 1, 2].map((place) => {
    const flags = { node: place + 1, peers, admin: ports[place + 6], zone: ZONE, "data-dir": `${home}/${place}` };
    const args = Object.entries(flags).map(([name, value]) => `--${name}=${value}`);
    const child = spawn(raftyard, ["serve", ...args], { stdio: ["ignore", "ignore", "inherit"] });
    const ended = once(child, "exit");
    const kill = () => (child.kill("SIGKILL"), ended);
    return { kill, port: ports[place], url: `http://127.0.0.1:${flags.admin}/` };
  });
}

/** @param {number} port */
async function sendRequests(port) {
  const socket = net.connect(port, "127.0.0.1").resume();
  for (let key = 0; key < 600; key++) {
    socket.write(`SET key:${key} value\r\n` + `GET key:${key}\r\n`.repeat(3));
    await sleep(20);
  }
  await once(socket.end(), "close");
}

/** @type {(page: import("playwright-core").Page, nodes: Awaited<ReturnType<typeof startNodes>>) => Promise<void>} */
async function check(page, [first, second, third]) {
  const faults = collectFaults(page, first.url);
  for (const began = Date.now(); !(await fetch(`${first.url}readyz`).catch(() => null))?.ok; await sleep(100)) {
    assert(Date.now() - began < PATIENCE_MS, "the node is not ready");
  }
  for (const [name, text] of Object.entries({ library: "needs attention", large: "100,000 groups" })) {
    await page.route(`**/${name}`, (route) => route.fulfill({ path: `${out}/${name}.html` }));
    await page.goto(first.url + name);
    await look(page, `${out}/${name}`, text);
  }

  // From here on the page keeps itself up to date.
  await page.goto(first.url);
  await sendRequests(first.port);
  await look(page, `${out}/healthy`, "healthy");
  assert.equal(await page.getByText(ZONE).count(), 3, "a zone's name is text");
  const reshard = ["--groups=400", "--timeout=0", "--ignore=disk_slow,disk_filling", `--target=127.0.0.1:${first.port}`];
  assert.equal(spawnSync(raftyard, ["cluster", "reshard", ...reshard]).status, 3, "the resharding has started");
  await third.kill();
  await look(page, `${out}/degraded`, "degraded");
  await look(page, `${out}/resharding`, "docs/server/runbooks/resharding.md");
  await second.kill();
  await look(page, `${out}/no-majority`, "no majority");
  assert.deepEqual(faults, []);
  await first.kill();
  await look(page, `${out}/gone`, "is not responding");
}

async function main() {
  const browser = await chromium.launch({ executablePath });
  const home = fs.mkdtempSync(`${out}/nodes-`);
  const nodes = await startNodes(home);
  try {
    await check(await browser.newPage(), nodes);
  } finally {
    await Promise.all([browser.close(), ...nodes.map((node) => node.kill())]);
    fs.rmSync(home, { recursive: true });
  }
}

main();
