// Faults of disks and networks for running members. They need strace, and the right to mount.

import assert from "node:assert/strict";
import { execFileSync } from "node:child_process";
import { once } from "node:events";
import { mkdtempSync, readFileSync, readdirSync } from "node:fs";
import net from "node:net";

import { eventually, freePorts, start } from "./lab.js";

/** Returns the path of a new file system, whose syncs take no time. */
export function disk(size) {
  const path = mkdtempSync(`${process.env.WORK}/disk-`);
  execFileSync("mount", ["-t", "tmpfs", "-o", `size=${size},mode=700`, "none", path]);
  return path;
}

/** Injects `fault` into the system calls `calls`, on `paths` if there are any. Returns a function that ends it. */
export async function inject(member, calls, fault, ...paths) {
  const tracer = start("strace", ["-f", "-o/dev/null", `-p${member.pid}`, `--trace=${calls}`, `--inject=${calls}:${fault}`, ...paths.map((path) => `-P${path}`)]);
  const tasks = `/proc/${member.pid}/task`;
  await eventually(() => readdirSync(tasks).forEach((task) => assert.match(readFileSync(`${tasks}/${task}/status`, "utf8"), /TracerPid:\t[1-9]/)));
  return () => tracer.kill("SIGKILL");
}

export const delaySyncs = (member, delay) => inject(member, "fsync,fdatasync", `delay_enter=${delay}`);

/** Relays the connections between members. */
export class Network {
  delayMs = 0;
  /** Pairs of a sender's ID and the number of the member that it cannot connect to. */
  cuts = [];

  /** Returns the URL at which the others reach the peer port `url` of member number `to`. */
  relay = async (url, to) => {
    const server = net.createServer((near) => {
      const far = net.connect(new URL(url).port, "127.0.0.1");
      let from;
      for (const [source, sink] of [[near, far], [far, near]]) {
        source.setNoDelay().on("error", () => {}).on("close", () => setTimeout(() => sink.end(), this.delayMs)).on("data", (data) => {
          from ??= /x-server-from: (\w+)/i.exec(data)?.[1];
          if (this.cuts.some((cut) => cut[0] === from && cut[1] === to)) [near, far].forEach((socket) => socket.destroy());
          else setTimeout(() => sink.write(data), this.delayMs);
        });
      }
    });
    const [port] = await freePorts(1);
    await once(server.listen(port, "127.0.0.1").unref(), "listening");
    return `http://127.0.0.1:${port}`;
  };
}
