// Adds jobs to a BullMQ queue while a worker completes them, and prints the elapsed seconds. Arguments: port, number of jobs.
const { Queue, Worker } = require("bullmq");

async function main() {
  const [port, count] = process.argv.slice(2).map(Number);
  const connection = { host: "127.0.0.1", port };
  const queue = new Queue("{jobs}", { connection, defaultJobOptions: { removeOnComplete: true } });
  const worker = new Worker("{jobs}", async (job) => 2 * job.data.number, { connection, concurrency: 20 });
  await Promise.all([queue.waitUntilReady(), worker.waitUntilReady()]);
  let [added, completed] = [0, 0];
  const finished = new Promise((resolve, reject) => {
    worker.on("completed", () => ++completed === count && resolve());
    worker.on("error", reject);
  });
  const produce = async () => {
    while (added < count) await queue.add("double", { number: added++ });
  };
  const began = performance.now();
  await Promise.all([finished, ...Array.from({ length: 10 }, produce)]);
  console.log((performance.now() - began) / 1000);
  await Promise.all([worker.close(), queue.close()]);
}

main();
