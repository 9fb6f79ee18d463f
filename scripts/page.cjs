// The browser's part of scripts/page.sh.
"use strict";

const assert = require("node:assert/strict");
const { spawn, spawnSync } = require("node:child_process");
const { once } = require("node:events");
const fs = require("node:fs");
const net = require("node:net");
const { setTimeout: sleep } = require("node:timers/promises");
const { chromium } = require("playwright-core");

const [executablePath, raftyard, out] = process.argv.slice(2);
const PATIENCE_MS = 60_000;
const ZONE = "<i>east</i>";
// Level AA of the Web Content Accessibility Guidelines.
const CONTRAST_MIN = 4.5;

async function freePorts(count) {
  const servers = Array.from({ length: count }, () => net.createServer().listen(0, "127.0.0.1"));
  await Promise.all(servers.map((server) => once(server, "listening")));
  const ports = servers.map((server) => server.address().port);
  await Promise.all(servers.map((server) => once(server.close(), "close")));
  return ports;
}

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

async function sendRequests(port) {
  const socket = net.connect(port, "127.0.0.1").resume();
  for (let key = 0; key < 600; key++) {
    socket.write(`SET key:${key} value\r\n` + `GET key:${key}\r\n`.repeat(3));
    await sleep(20);
  }
  await once(socket.end(), "close");
}

// Runs in the page.
function leastContrast() {
  const luminance = (colour) => {
    const linear = (part) => (part <= 0.04045 ? part / 12.92 : ((part + 0.055) / 1.055) ** 2.4);
    const [red, green, blue] = colour.match(/\d+/g).map((part) => linear(part / 255));
    return 0.2126 * red + 0.7152 * green + 0.0722 * blue + 0.05;
  };
  const behind = (element) => {
    const colour = getComputedStyle(element).backgroundColor;
    return colour.startsWith("rgba") ? behind(element.parentElement) : colour;
  };
  const ratio = (element) => luminance(getComputedStyle(element).color) / luminance(behind(element));
  return Math.min(...[...document.querySelectorAll("body *")].map(ratio).map((value) => Math.max(value, 1 / value)));
}

async function look(page, name, text) {
  await page.getByText(text).first().waitFor({ timeout: PATIENCE_MS });
  for (const colorScheme of ["light", "dark"]) {
    for (const width of [1280, 360]) {
      const view = `${name}-${colorScheme}-${width}`;
      await page.emulateMedia({ colorScheme });
      await page.setViewportSize({ width, height: 800 });
      await page.screenshot({ path: `${out}/${view}.png`, fullPage: true });
      assert((await page.evaluate(() => document.documentElement.scrollWidth)) <= width, `${view} is too wide`);
      assert((await page.evaluate(leastContrast)) >= CONTRAST_MIN, `${view} is hard to read`);
    }
  }
  console.log(`${name}: ok`);
}

async function check(page, [first, second, third]) {
  const faults = [];
  page.on("pageerror", (error) => faults.push(error.message));
  page.on("console", (message) => faults.push(message.text()));
  page.on("request", (request) => request.url().startsWith(first.url) || faults.push(request.url()));
  for (const began = Date.now(); !(await fetch(`${first.url}readyz`).catch(() => ({}))).ok; await sleep(100)) {
    assert(Date.now() - began < PATIENCE_MS, "the node is not ready");
  }
  for (const [name, text] of Object.entries({ library: "needs attention", large: "100,000 groups" })) {
    await page.route(`**/${name}`, (route) => route.fulfill({ path: `${out}/${name}.html` }));
    await page.goto(first.url + name);
    await look(page, name, text);
  }

  // From here on the page keeps itself up to date.
  await page.goto(first.url);
  await sendRequests(first.port);
  await look(page, "healthy", "healthy");
  assert.equal(await page.getByText(ZONE).count(), 3, "a zone's name is text");
  const reshard = ["--groups=400", "--timeout=0", "--ignore=disk_slow,disk_filling", `--target=127.0.0.1:${first.port}`];
  assert.equal(spawnSync(raftyard, ["cluster", "reshard", ...reshard]).status, 3, "the resharding has started");
  await third.kill();
  await look(page, "degraded", "degraded");
  await look(page, "resharding", "docs/runbooks/resharding.md");
  await second.kill();
  await look(page, "no-majority", "no majority");
  assert.deepEqual(faults, []);
  await first.kill();
  await look(page, "gone", "is not responding");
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
