// Three members, one of them etcd, with made-up data like that of a Kubernetes cluster, and with things to find: a large prefix
// (events), a busy client (127.0.0.42) and a deletion.

import { readFileSync } from "node:fs";
import { setTimeout as sleep } from "node:timers/promises";

import { Cluster, ETCD, OURS } from "./lab.js";

export const DEPLOYMENT = "/registry/deployments/shop/checkout";
const NAMESPACES = ["shop", "shop", "shop", "batch", "batch", "monitoring", "shop", "ci", "batch", "kube-system", "monitoring", "search"];

const object = (name) => readFileSync(new URL(`../../crates/tools/testdata/kubernetes/${name}`, import.meta.url));
/** The texts must be equally long. */
const replaced = (value, text, other) => Buffer.from(value.toString("latin1").replace(text, other), "latin1");
const document = (kind, lines) => JSON.stringify({ kind, spec: { steps: Array.from({ length: lines }, (_, step) => ({ step, state: "Succeeded" })) } });

export async function scene() {
  const cluster = await Cluster.of([[OURS, `--audit-log=${process.env.WORK}/audit.log`], OURS, ETCD]);
  await cluster.enableAuth("apiserver", "inventory-sync", "cleanup-job", "cilium");
  const client = (user, host, member) => cluster.client({ user, member, localAddress: `127.0.0.${host}` });
  const servers = await Promise.all([0, 1, 2].map((member) => client("apiserver", 11 + member, member)));
  const [busy, cleanup, network] = await Promise.all([client("inventory-sync", 42, 0), client("cleanup-job", 77, 0), client("cilium", 23, 1)]);
  const [pod, lease] = [object("pod"), object("lease")];
  const id = (number) => String(number).padStart(5, "0");
  const fill = (kind, name, count, value) =>
    servers[0].putAll(count, (number) => [`/registry/${kind}/${NAMESPACES[number % NAMESPACES.length]}/${name}-${id(number)}`, value?.(number) ?? object(name)]);
  await fill("events", "event", 2400, () => document("Event", 70));
  for (const phase of ["Pending", "Running"]) await fill("pods", "checkout", 1800, (number) => replaced(replaced(pod, "00000", id(number)), "Running", phase));
  await fill("workflows", "nightly", 40, (number) => document("Workflow", 40 * number));
  await fill("configmaps", "configmap", 1500);
  await fill("secrets", "secret", 600);
  await fill("deployments", "deployment", 60);
  for (let round = 0; round < 6; round += 1) await servers[0].putAll(60, (number) => [`/registry/minions/node-${number}`, document("Node", 90)]);
  const { ID } = await network.call("lease/grant", { TTL: 900 });
  await network.putAll(500, (number) => [`cilium/state/identities/${number}`, document("Identity", 30), ID]);
  for (const release of ["1.8.2", "1.8.3", "1.9.0"]) await servers[0].put(DEPLOYMENT, replaced(object("deployment"), "1.8.2", release));
  await cleanup.deleteAll("/registry/configmaps/shop/");
  for (const server of servers) ["pods", "leases", "secrets"].forEach((kind) => server.watch(`/registry/${kind}/`, (events) => events.resume()));

  let isRunning = true;
  const repeat = async (pauseMs, action) => {
    for (let turn = 0; isRunning; turn += 1) {
      // Members are paused on purpose.
      await action(turn).catch(() => {});
      await sleep(pauseMs * (1.5 + Math.sin(Date.now() / 7000 + pauseMs)));
    }
  };
  servers.forEach((server, number) => repeat(100 + number, (turn) => server.put(`/registry/leases/kube-node-lease/node-${(3 * turn + number) % 60}`, lease)));
  repeat(300, () => network.list("cilium/state/", 1));
  for (let worker = 0; worker < 2; worker += 1) repeat(20, () => busy.list("/registry/pods/shop/", 5));
  return { cluster, client: servers[0], stop: () => (isRunning = false) };
}
