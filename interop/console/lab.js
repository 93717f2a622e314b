// Members, clients and consoles on loopback. The arguments of the process are the directory of the reference's binaries and our
// binary; $WORK is a directory of its own.

import assert from "node:assert/strict";
import { execFile, spawn } from "node:child_process";
import { once } from "node:events";
import { mkdtempSync } from "node:fs";
import http from "node:http";
import net from "node:net";
import { setTimeout as sleep } from "node:timers/promises";
import { promisify } from "node:util";

export const [ETCD, OURS] = [`${process.argv[2]}/etcd`, process.argv[3]];
export const base64 = (data) => Buffer.from(data).toString("base64");

const children = [];
export const stopAll = () => children.splice(0).forEach((child) => child.kill("SIGKILL"));
process.on("exit", stopAll);
process.on("SIGTERM", () => process.exit(1));

export function start(program, words, stdout = "ignore") {
  children.push(spawn(program, words, { env: {}, stdio: ["ignore", stdout, "ignore"] }));
  return children.at(-1);
}

/** A port looks free until its process has started, so none is given out twice. */
const taken = new Set();

export async function freePorts(count) {
  const servers = Array.from({ length: count }, () => net.createServer().listen(0, "127.0.0.1"));
  await Promise.all(servers.map((server) => once(server, "listening")));
  const ports = servers.map((server) => server.address().port);
  await Promise.all(servers.map((server) => once(server.close(), "close")));
  if (ports.some((port) => taken.has(port))) return freePorts(count);
  ports.forEach((port) => taken.add(port));
  return ports;
}

/** Repeats `attempt` until it does not throw. */
export async function eventually(attempt, ms = 40_000) {
  for (const until = Date.now() + ms; ; await sleep(200)) {
    try {
      return await attempt();
    } catch (error) {
      if (Date.now() > until) throw error;
    }
  }
}

export async function request(url, body, options) {
  const [response] = await once(http.request(url, { method: body === undefined ? "GET" : "POST", ...options }).end(body), "response");
  return { status: response.statusCode, headers: response.headers, text: Buffer.concat(await response.toArray()).toString() };
}

export class Cluster {
  login = [];

  static of(programs, ...flags) {
    return Cluster.start(programs, flags);
  }

  /** `relay` gives the URL that a member advertises for its peer port. A program may be a list, with flags of its own. */
  static async start(programs, flags, relay = (url) => url) {
    const [cluster, ports] = [new Cluster(), await freePorts(2 * programs.length)];
    const urls = ports.map((port) => `http://127.0.0.1:${port}`);
    cluster.urls = urls.splice(programs.length);
    cluster.directories = programs.map(() => mkdtempSync(`${process.env.WORK}/member-`));
    const advertised = await Promise.all(urls.map(relay));
    cluster.members = programs.map((program) => [program].flat()).map(([program, ...own], number) => start(program, [
      `--name=m${number + 1}`, `--data-dir=${cluster.directories[number]}`, "--bcrypt-cost=4",
      `--initial-cluster=${advertised.map((url, other) => `m${other + 1}=${url}`)}`, `--initial-advertise-peer-urls=${advertised[number]}`,
      `--listen-peer-urls=${urls[number]}`, `--listen-client-urls=${cluster.urls[number]}`, `--advertise-client-urls=${cluster.urls[number]}`, ...flags, ...own,
    ]));
    await eventually(() => cluster.ctl("endpoint", "health", `--endpoints=${cluster.urls}`));
    return cluster;
  }

  run(...words) {
    return new Promise((resolve) => execFile(OURS, ["ctl", `--endpoints=${this.urls[0]}`, ...this.login, ...words], { env: {}, maxBuffer: 1e8 },
      (error, out, err) => resolve({ code: error ? error.code : 0, out, err })));
  }

  async ctl(...words) {
    const { code, out, err } = await this.run(...words);
    assert.equal(code, 0, `${words}: ${out}${err}`);
    return out;
  }

  /** Runs a command that the product has printed, in a shell. The password is the only thing that a user has to add. */
  async paste(command) {
    assert.match(command, /^quorate ctl .*--endpoints=/);
    const env = this.login.length ? { ETCDCTL_PASSWORD: "planted-password" } : {};
    return (await promisify(execFile)("/bin/sh", ["-c", `quorate() { "$0" "$@"; }; ${command}`, OURS], { env })).stdout;
  }

  async json(...words) {
    const { out, err } = await this.run(...words, "-w", "json");
    return JSON.parse(out || assert.fail(err));
  }

  async enableAuth(...administrators) {
    for (const name of ["root", ...administrators]) {
      await this.ctl("user", "add", name, "--new-user-password=planted-password");
      await this.ctl("user", "grant-role", name, "root");
    }
    await this.ctl("auth", "enable");
    this.login = ["--user=root:planted-password"];
  }

  /** A client of the JSON gateway, with an address of its own. */
  async client({ user, member = 0, localAddress } = {}) {
    const [headers, url] = [{}, this.urls[member]];
    const call = async (path, body) => {
      const { status, text } = await request(`${url}/v3/${path}`, JSON.stringify(body), { headers, localAddress });
      assert.equal(status, 200, text);
      return JSON.parse(text);
    };
    if (user) headers.Authorization = (await call("auth/authenticate", { name: user, password: "planted-password" })).token;
    const pair = (key, value, lease) => ({ key: base64(key), value: base64(value), lease });
    const prefix = (key) => ({ key: base64(key), range_end: base64(`${key.slice(0, -1)}0`) });
    return {
      call,
      put: (...given) => call("kv/put", pair(...given)),
      list: (key, limit) => call("kv/range", { ...prefix(key), limit }),
      deleteAll: (key) => call("kv/deleterange", prefix(key)),
      watch: (key, read) => http.request(`${url}/v3/watch`, { method: "POST", headers, localAddress }, read).on("error", () => {})
        .end(`${JSON.stringify({ create_request: prefix(key) })}\n`),
      async putAll(count, make) {
        for (let first = 0; first < count; first += 100) {
          const success = Array.from({ length: Math.min(100, count - first) }, (_, number) => ({ request_put: pair(...make(first + number)) }));
          await call("kv/txn", { success });
        }
      },
    };
  }

  async console(...flags) {
    const child = start(OURS, ["ctl", `--endpoints=${this.urls[0]}`, ...this.login, "console", ...flags], "pipe");
    const printed = [];
    await once(child.stdout.on("data", (text) => printed.push(String(text))), "data");
    const [url, origin, token] = /(http:\S+)\/#token=(\S+)/.exec(printed[0]);
    const headers = { "Origin": origin, "Authorization": `Bearer ${token}`, "Content-Type": "application/json" };
    const call = async (name, body = {}) => JSON.parse((await request(`${origin}/api/${name}`, JSON.stringify(body), { headers })).text);
    return { child, url, origin, headers, printed, call };
  }
}
