// The Node.js workers of scripts/check/group-clients, which documents the arguments and the output.
const { setTimeout: sleep } = require("node:timers/promises");

const [client, name, ...ports] = process.argv.slice(2);
const sentinels = ports.map((port) => ({ host: "127.0.0.1", port: Number(port) }));
const report = (error) => console.error(client, error.message);

// Each function connects, and returns a function that writes a number.
const clients = {
  async ioredis() {
    const redis = new (require("ioredis").Redis)({ name, sentinels }).on("error", report);
    return (number) => redis.sadd(client, number);
  },
  async "node-redis"() {
    const redis = require("redis").createSentinel({ name, sentinelRootNodes: sentinels }).on("error", report);
    await redis.connect();
    return (number) => redis.sAdd(client, String(number));
  },
  async bullmq() {
    const { Queue, Worker } = require("bullmq");
    const connection = { name, sentinels };
    const queue = new Queue("jobs", { connection }).on("error", report);
    const worker = new Worker("jobs", async (job) => job.data.number, { connection }).on("error", report);
    worker.on("completed", (job) => console.log("done", job.data.number));
    return (number) => queue.add("echo", { number });
  },
};

async function main() {
  const write = await clients[client]();
  for (let number = 0; ; number++) {
    try {
      await write(number);
      console.log("ok", number);
    } catch (error) {
      console.log("error", error.message);
    }
    await sleep(client === "bullmq" ? 50 : 10);
  }
}

main();
