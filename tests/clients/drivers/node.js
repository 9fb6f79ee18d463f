// Drives ioredis or node-redis, selected by the first argument.
const [library, password, ...ports] = process.argv.slice(2);
const nodes = ports.map((port) => ({ host: "127.0.0.1", port: Number(port) }));
const unlock = require("node:fs").readFileSync("unlock.lua", "utf8");
const log = (error) => console.error(String(error));

const common = (client, reader) => ({
  get: (key) => client.get(key),
  replica_get: (key) => reader.get(key),
  set: (key, value) => client.set(key, value),
  incr: (key) => client.incr(key),
});

function ioredis() {
  const { Cluster } = require("ioredis");
  const connect = (scaleReads) => new Cluster(nodes, { scaleReads, redisOptions: { password } }).on("error", log);
  const client = connect("master");
  client.defineCommand("unlock", { numberOfKeys: 1, lua: unlock });
  const results = (replies) => Promise.all(replies.map(([error, result]) => (error ? Promise.reject(error) : result)));
  return {
    ...common(client, connect("slave")),
    set_for_10_ms: (key, value) => client.set(key, value, "PX", 10),
    incr_both: (first, second) => client.multi().incr(first).incr(second).exec().then(results),
    save_session: (key, user) => client.pipeline().hset(key, { user }).expire(key, 86400).exec().then(results),
    load_session: async (key) => (await client.hgetall(key)).user,
    lock: async (key, token) => Number((await client.set(key, token, "EX", 3, "NX")) === "OK"),
    unlock: (key, token) => client.unlock(key, token),
  };
}

async function nodeRedis() {
  const { createCluster } = require("redis");
  const options = { rootNodes: nodes.map((socket) => ({ socket })), defaults: { password } };
  const connect = (useReplicas) => createCluster({ ...options, useReplicas }).on("error", log).connect();
  const client = await connect(false);
  return {
    ...common(client, await connect(true)),
    set_for_10_ms: (key, value) => client.set(key, value, { PX: 10 }),
    incr_both: (first, second) => client.multi().incr(first).incr(second).exec(),
    save_session: (key, user) => Promise.all([client.hSet(key, { user }), client.expire(key, 86400)]),
    load_session: async (key) => (await client.hGetAll(key)).user,
    lock: async (key, token) => Number((await client.set(key, token, { EX: 3, NX: true })) === "OK"),
    unlock: (key, token) => client.eval(unlock, { keys: [key], arguments: [token] }),
  };
}

async function main() {
  const operations = await { ioredis, nodeRedis }[library]();
  for await (const line of require("node:readline").createInterface({ input: process.stdin })) {
    const [operation, key, value] = line.split(" ");
    try {
      console.log("ok", [await operations[operation](key, value)].flat().join(" "));
    } catch (error) {
      console.log("error", String(error).replaceAll("\n", " "));
    }
  }
  process.exit();
}

main();
