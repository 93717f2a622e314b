// Measures the console's tree, and `du`. Run it on an idle machine.

import { Cluster, OURS, base64, start } from "./lab.js";

const [KEYS, ROUNDS] = [1_000_000, 7];

const cluster = await Cluster.of([OURS]);
// Half of the keys are in one folder, and they are not written in key order.
const key = (number) => (number % 2 ? `/registry/events/${number}` : `/registry/pods/${number % 1000}/${number}`);
await (await cluster.client()).putAll(KEYS, (number) => [key(number), "v".repeat(256)]);
const { call } = await cluster.console();

async function timed(action) {
  const started = performance.now();
  await action();
  return performance.now() - started;
}

async function p99(withDu) {
  const bench = start(OURS, ["bench", "put", `--endpoints=${cluster.urls}`, "--rate=2000", "--duration=4s", "-w", "json"], "pipe");
  const output = bench.stdout.toArray();
  while (withDu && bench.exitCode === null) await cluster.ctl("du", "/registry/");
  return JSON.parse(Buffer.concat(await output)).operations[0].p99_ms;
}

const page = (prefix) => timed(async () => (await call("folder", { key: base64(prefix) })).entries[0]);
const rows = [
  ...["", "/registry/", "/registry/events/", "/registry/pods/"].map((prefix) => [`page of "${prefix}"`, () => page(prefix)]),
  ["du", () => timed(() => cluster.ctl("du", "/registry/"))],
  ["p99 of puts", () => p99(false)],
  ["p99 of puts beside du", () => p99(true)],
].map(([name, measure]) => ({ name, measure, times: [] }));
for (let round = 0; round < ROUNDS; round += 1) {
  for (const { measure, times } of rows) times.push(await measure());
}
for (const { name, times } of rows) {
  const sorted = times.sort((one, other) => one - other).map((time) => time.toFixed(1));
  console.log(`${name}: ${sorted[ROUNDS >> 1]} ms (${sorted[0]} to ${sorted.at(-1)})`);
}
process.exit();
