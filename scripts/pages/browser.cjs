// The checks that the browser tests of all status pages share.
"use strict";

const assert = require("node:assert/strict");
const { once } = require("node:events");
const net = require("node:net");

/** @typedef {import("playwright-core").Page} Page */

const PATIENCE_MS = 60_000;
// Level AA of the Web Content Accessibility Guidelines.
const CONTRAST_MIN = 4.5;

/** @type {(count: number) => Promise<number[]>} */
async function freePorts(count) {
  const servers = Array.from({ length: count }, () => net.createServer().listen(0, "127.0.0.1"));
  await Promise.all(servers.map((server) => once(server, "listening")));
  const ports = servers.map((server) => /** @type {net.AddressInfo} */ (server.address()).port);
  await Promise.all(servers.map((server) => once(server.close(), "close")));
  return ports;
}

/**
 * Returns a list that collects the page's errors, its console messages, and its requests to any other address.
 * @type {(page: Page, url: string) => string[]}
 */
function collectFaults(page, url) {
  /** @type {string[]} */
  const faults = [];
  page.on("pageerror", (error) => faults.push(error.message));
  page.on("console", (message) => faults.push(message.text()));
  page.on("request", (request) => request.url().startsWith(url) || faults.push(request.url()));
  return faults;
}

// Runs in the page.
function leastContrast() {
  /** @type {(part: number) => number} */
  const linear = (part) => (part <= 0.04045 ? part / 12.92 : ((part + 0.055) / 1.055) ** 2.4);
  /** @type {(colour: string) => number} */
  const luminance = (colour) => {
    const [red, green, blue] = [...colour.matchAll(/\d+/g)].map(([part]) => linear(Number(part) / 255));
    return 0.2126 * red + 0.7152 * green + 0.0722 * blue + 0.05;
  };
  /** @type {(element: Element) => string} */
  const behind = (element) => {
    const colour = getComputedStyle(element).backgroundColor;
    return colour.startsWith("rgba") && element.parentElement ? behind(element.parentElement) : colour;
  };

  const texts = [...document.querySelectorAll("body *")].filter((element) => element.textContent);
  const ratios = texts.map((element) => luminance(getComputedStyle(element).color) / luminance(behind(element)));
  return Math.min(...ratios.map((ratio) => Math.max(ratio, 1 / ratio)));
}

/**
 * Waits for a text, and checks the page in both themes and at two widths. The screenshots' paths start with `path`.
 * @type {(page: Page, path: string, text: string) => Promise<void>}
 */
async function look(page, path, text) {
  await page.getByText(text).first().waitFor({ timeout: PATIENCE_MS });

  for (const colorScheme of /** @type {const} */ (["light", "dark"])) {
    for (const width of [360, 1280]) {
      const view = `${path}-${colorScheme}-${width}`;
      await page.emulateMedia({ colorScheme });
      await page.setViewportSize({ width, height: 800 });
      await page.screenshot({ path: `${view}.png`, fullPage: true });
      assert((await page.evaluate(() => document.documentElement.scrollWidth)) <= width, `${view} is too wide`);
      assert((await page.evaluate(leastContrast)) >= CONTRAST_MIN, `${view} is hard to read`);
    }
  }
  console.log(`${path}: ok`);
}

module.exports = { PATIENCE_MS, collectFaults, freePorts, look };
