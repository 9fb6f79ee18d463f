// The nodes and the proxy for scripts/pages/cluster_page.cjs. Everything listens on loopback.
"use strict";

const assert = require("node:assert/strict");
const { spawn } = require("node:child_process");
const { once } = require("node:events");
const fs = require("node:fs");
const http = require("node:http");
const net = require("node:net");
const { setTimeout: sleep } = require("node:timers/promises");
const { PATIENCE_MS, freePorts } = require("./browser.cjs");

const TOKEN = "0123456789abcdef";
const PROXY_PATH = "/ops/raftyard/";

/** @typedef {{ program: string, home: string, logs: string }} Site */

class ClusterNode {
  /** @type {import("node:child_process").ChildProcess | undefined} */
  child;
  /** @type {Promise<unknown>} */
  exited = Promise.resolve();

  /**
   * @param {Site} site
   * @param {number} id
   * @param {number[]} ports The ports for other nodes, for clients and for operators.
   * @param {number} firstPort The first of these ports of the cluster's first node.
   */
  constructor(site, id, ports, firstPort) {
    const [listen, clients, admin] = ports.map((port) => `127.0.0.1:${port}`);
    const dir = `${site.home}/${id}`;
    const join = `127.0.0.1:${firstPort}`;
    const flags = { id, listen, clients, admin, join, dir, "token-file": `${site.home}/token` };
    const args = Object.entries(flags).flatMap(([name, value]) => [`--${name}`, String(value)]);

    this.id = id;
    this.listen = listen;
    this.clientPort = ports[1];
    this.url = `http://${admin}/`;
    this.store = `${dir}/data`;
    this.log = `${site.logs}/cluster-node-${id}.log`;
    this.commandLine = [site.program, "node", "--exit-with-parent", ...args];
    fs.writeFileSync(this.log, "");
  }

  /** @param {string[]} wrapper A command that ends by executing its remaining arguments. */
  async start(wrapper = []) {
    const [program, ...args] = [...wrapper, ...this.commandLine];
    const child = spawn(program, args);
    child.stderr.pipe(fs.createWriteStream(this.log, { flags: "a" }));

    this.child = child;
    this.exited = once(child, "exit");
    await Promise.race([once(child.stdout, "data"), this.exited]);
    assert.equal(child.exitCode, null, `node ${this.id} has not started; see ${this.log}`);
  }

  /** @param {NodeJS.Signals} signal */
  async kill(signal = "SIGKILL") {
    this.child?.kill(signal);
    await this.exited;
  }

  /**
   * Sends a client's request, and returns the reply.
   * @param {string} request
   */
  async send(request) {
    const socket = net.connect(this.clientPort, "127.0.0.1");
    socket.write(`${request}\n`);

    const [reply] = await once(socket, "data");
    socket.destroy();
    return String(reply);
  }

  /** @param {string} request */
  async ask(request) {
    assert.match(await this.send(request), /^ok/);
  }

  /** @param {string} body */
  post(body) {
    return fetch(`${this.url}command`, { method: "POST", headers: { authorization: `Bearer ${TOKEN}` }, body });
  }

  /**
   * Runs an operator's command, which must succeed.
   * @param {string} body
   */
  async command(body) {
    const response = await this.post(body);
    const text = await response.text();
    assert(response.ok, `${body}: ${text}`);
    return text;
  }

  /** @returns {Promise<{ is_settled: boolean, catalog: { voters: number[] }, nodes: { replicas: number }[] }>} */
  async status() {
    return (await this.post("status --json")).json();
  }
}

/**
 * Returns nodes with these ids that can form a cluster. They do not run yet.
 * @type {(site: Site, ids: number[]) => Promise<ClusterNode[]>}
 */
async function prepareNodes(site, ids) {
  fs.writeFileSync(`${site.home}/token`, TOKEN);

  const ports = await freePorts(3 * ids.length);
  return ids.map((id, index) => new ClusterNode(site, id, ports.slice(3 * index, 3 * index + 3), ports[0]));
}

/** @type {(description: string, holds: () => Promise<boolean>) => Promise<void>} */
async function waitUntil(description, holds) {
  for (const started = Date.now(); !(await holds()); await sleep(250)) {
    assert(Date.now() - started < PATIENCE_MS, `timed out while waiting for: ${description}`);
  }
}

/**
 * Starts a reverse proxy that serves a node below a path. While `failure` is set, it responds with that instead.
 * @param {ClusterNode} node
 */
async function startProxy(node) {
  const [port] = await freePorts(1);
  const proxy = {
    url: `http://127.0.0.1:${port}${PROXY_PATH}`,
    failure: /** @type {{ status: number, html: string } | undefined} */ (undefined),
    close: () => server.close().closeAllConnections(),
  };

  const server = http.createServer((request, response) => {
    const path = request.url ?? "";
    const failure = path.startsWith(PROXY_PATH) ? proxy.failure : { status: 404, html: "Not found" };
    if (failure) return response.writeHead(failure.status, { "content-type": "text/html" }).end(failure.html);

    const target = node.url + path.slice(PROXY_PATH.length);
    const forwarded = http.request(target, { method: request.method, headers: request.headers }, (reply) => {
      reply.pipe(response.writeHead(reply.statusCode ?? 502, reply.headers));
    });
    request.pipe(forwarded.on("error", () => response.destroy()));
  });

  await once(server.listen(port, "127.0.0.1"), "listening");
  return proxy;
}

module.exports = { ClusterNode, TOKEN, prepareNodes, startProxy, waitUntil };
