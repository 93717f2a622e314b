// The rules of `doctor`, each by causing its condition in members that have worked well before. commands.test.js has those about
// settings and members that are down. Run it in `unshare --map-root-user --mount --net`.

import assert from "node:assert/strict";
import { execFile, execFileSync } from "node:child_process";
import { randomBytes } from "node:crypto";
import { once } from "node:events";
import { readdirSync, rmSync, statfsSync } from "node:fs";
import net from "node:net";
import { after, suite, test } from "node:test";
import { promisify } from "node:util";

import { Network, delaySyncs, disk, inject } from "./faults.js";
import { Cluster, ETCD, OURS, eventually, request, start, stopAll } from "./lab.js";

const THREE = [OURS, OURS, OURS];

execFileSync("ip", ["link", "set", "lo", "up"]);
process.env.WORK = disk("16g");
after(stopAll);

/** Starts members for the test `t`. Their many fast syncs would hide later ones in figures since the start. */
async function used(t, programs, flags = [], relay = undefined) {
  const cluster = await Cluster.start(programs, flags, relay);
  t.after(() => {
    cluster.members.forEach((member) => member.kill("SIGKILL"));
    cluster.directories.forEach((path) => rmSync(path, { recursive: true, maxRetries: 5 }));
  });
  await puts(t, cluster.urls[0], "--clients=1", `--total=${programs.length > 1 ? 50 : 1000}`);
  return cluster;
}

/** Writes until the flags or the test end it. */
function puts(t, url, ...flags) {
  const bench = start(OURS, ["bench", "put", `--endpoints=${url}`, "--connections=1", "--keys=100", "--keep", ...flags]);
  t.after(() => bench.kill("SIGKILL"));
  return once(bench, "exit");
}

const keepWriting = (t, url) => void puts(t, url, "--clients=1", "--duration=5m");

/** The report as lines: the summary, `rule severity members: text` for each finding, and the notes. */
const lines = ({ summary, findings, notes }) =>
  [summary, ...findings.map(({ rule, severity, members, text }) => `${rule} ${severity} ${members}: ${text}`), ...notes].join("\n");
const report = async (cluster) => lines(await cluster.json("doctor"));

const finds = (cluster, ...patterns) => eventually(async () => {
  const text = await report(cluster);
  patterns.forEach((pattern) => assert.match(text, pattern));
});
const lacks = (cluster, pattern) => eventually(async () => assert.doesNotMatch(await report(cluster), pattern));
const follow = async (cluster, name) => cluster.paste((await cluster.json("doctor")).findings.find(({ rule }) => rule === name).command);

const idOf = async (cluster, member) => /server_id="(\w+)"/.exec((await request(`${cluster.urls[member]}/metrics`)).text)[1];
const lead = (cluster, member) => eventually(async () => cluster.ctl("move-leader", await idOf(cluster, member), `--endpoints=${cluster.urls}`));

suite("doctor", { concurrency: 4 }, () => {
  test("a backup whose store is full", async (t) => {
    const store = disk("4m");
    const cluster = await used(t, [OURS], [`--backup-url=${store}`]);
    await lacks(cluster, /^backup/m);
    await puts(t, cluster.urls[0], "--total=100", "--value-bytes=100000");
    await eventually(async () => assert.match(await report(cluster), /backup warning : The backup lacks the last 5 minutes/), 400_000);
  });

  test("a leader whose disk hangs and returns, also for a user with a password", async (t) => {
    const cluster = await used(t, THREE, ["--disk-stall-exit=0"]);
    await cluster.enableAuth();
    await lead(cluster, 2);
    const end = await delaySyncs(cluster.members[2], "300s");
    await finds(cluster, /one more failure stops the cluster; m3 is stalled/,
      /stalled-disk critical m3: .* running for [\d.]+ s; transferred leadership to m[12] at 2\S+; sends clients away/);
    const { code, out } = await cluster.run("doctor");
    assert.match(`${code} ${out}`, /^1 .*\nm3 +\w+, stalled, sheds clients/s);
    end();
    await finds(cluster, /^3 of 3 voters are up; the cluster tolerates one failure\n/, /handover warning m3: Its disk was stalled: transferred leadership/);
  });

  test("a leader whose disk is slower than the others'", async (t) => {
    const cluster = await used(t, THREE);
    await lead(cluster, 2);
    await delaySyncs(cluster.members[2], "300ms");
    keepWriting(t, cluster.urls[2]);
    await finds(cluster, /slow-disk warning \S*m3: .*transferred leadership to m[12]/);
    assert.ok((await cluster.json("doctor")).members[2].conditions.includes("slow"));
  });

  for (const [name, program] of Object.entries({ Quorate: OURS, etcd: ETCD })) {
    test(`a disk of ${name} that has become slow, at the first attempt and in an open console`, async (t) => {
      const cluster = await used(t, [program]);
      const { call } = await cluster.console();
      await call("cluster");
      await puts(t, cluster.urls[0], "--clients=1", "--total=1000");
      await delaySyncs(cluster.members[0], "600ms");
      keepWriting(t, cluster.urls[0]);
      await cluster.ctl("put", "slow", "now");
      assert.match(await report(cluster), /slow-disk warning m1: .*fsync p99 of (\d{3} ms|[\d.]+ s) in the last \d+ s/);
      await eventually(async () => assert.match(lines((await call("cluster")).health), /fsync p99 of (\d{3} ms|[\d.]+ s).*slow-commit warning m1/s));
    });
  }

  test("a follower of etcd whose disk hangs", async (t) => {
    const cluster = await used(t, [OURS, OURS, ETCD]);
    await lead(cluster, 0);
    // Only the log: if a commit of its database hangs, etcd answers no call, and counts as down.
    const log = `${cluster.directories[2]}/member/wal`;
    await inject(cluster.members[2], "fsync,fdatasync", "delay_enter=300s", ...readdirSync(log).map((name) => `${log}/${name}`));
    await puts(t, cluster.urls[0], "--clients=64", "--total=6000");
    await finds(cluster, /no-progress warning m3/, /lag warning m3: Is behind: [56],/, /Not checked on m3: .*stalled-disk/);
  });

  test("a file system that answers no call", async (t) => {
    const cluster = await used(t, [OURS]);
    const [directory] = cluster.directories;
    const paths = readdirSync(directory, { recursive: true }).map((path) => `${directory}/${path}`);
    await inject(cluster.members[0], "all", "delay_enter=300s", directory, ...paths);
    keepWriting(t, cluster.urls[0]);
    await finds(cluster, /Not checked on m1: disk-space \(the file system does not answer/, /stalled-disk critical m1/);
  });

  test("a cut link, and a member that is cut off", async (t) => {
    const network = new Network();
    const cluster = await used(t, [OURS, ETCD, OURS], [], network.relay);
    const ids = await Promise.all([0, 1, 2].map((member) => idOf(cluster, member)));
    await lead(cluster, 0);
    network.cuts = [[ids[1], 2], [ids[2], 1]];
    await finds(cluster, /^3 of 3/, /cut-link warning m2,m3:/);
    network.cuts.push([ids[0], 2], [ids[2], 0]);
    await finds(cluster, /^2 of 3/, /cut-off critical m3: Has no leader/);
    network.cuts = [];
    await lacks(cluster, /^cut-/m);
  });

  test("a member that reaches a follower, but not the leader", async (t) => {
    const network = new Network();
    // etcd keeps leading, where Quorate would hand over.
    const cluster = await used(t, [OURS, ETCD, OURS], [], network.relay);
    await lead(cluster, 1);
    network.cuts = [[await idOf(cluster, 1), 2], [await idOf(cluster, 2), 1]];
    await finds(cluster, /cut-off critical m3: Has no leader/);
    // The write outlasts the request timeout, after which a stalled member would shed its clients.
    const etcdctl = (...words) => promisify(execFile)(`${ETCD}ctl`, [`--endpoints=${cluster.urls[2]}`, "--command-timeout=20s", ...words]);
    await assert.rejects(etcdctl("put", "key", "value"), /etcdserver: request timed out/);
    assert.match((await etcdctl("endpoint", "status")).stdout, /no leader/);
    await etcdctl("get", "key", "--consistency=s");
  });

  test("leader changes, a slow network, and an even number of voters", async (t) => {
    const network = new Network();
    const cluster = await used(t, THREE, [], network.relay);
    await lacks(cluster, /slow-network|leader-changes|even-voters/);
    for (const member of [0, 1, 2, 0, 1]) await lead(cluster, member);
    network.delayMs = 120;
    await finds(cluster, /leader-changes warning/, /slow-network warning m1,m2,m3:/);
    network.delayMs = 0;
    await eventually(async () => cluster.ctl("member", "remove", await idOf(cluster, 2)));
    await finds(cluster, /even-voters warning/);
    assert.match(await eventually(() => follow(cluster, "even-voters")), /started, m1/);
  });

  test("a member that is short of memory", async (t) => {
    const cluster = await used(t, [OURS], [`--memory-limit-bytes=${64 << 20}`]);
    const client = await cluster.client();
    // The member recovers for a while whenever it frees its buffers.
    await eventually(async () => {
      await assert.rejects(client.putAll(50_000, () => [randomBytes(2000), ""]), /short of memory/);
      assert.match(await report(cluster), /m1 is short of memory\n.*memory critical m1: .*refuses puts.* % of 67 MB/s);
      assert.match((await request(`${cluster.urls[0]}/health`)).text, /SHORT OF MEMORY/);
      assert.match((await cluster.run("endpoint", "health")).err, /short of memory/);
    });
  });

  for (const flag of ["--data-dir", "--wal-dir"]) {
    test(`a disk that is nearly full below ${flag}`, async (t) => {
      const path = disk("2g");
      const cluster = await used(t, [OURS], [`${flag}=${path}/directory`]);
      await lacks(cluster, /disk-space/);
      for (const [severity, left] of [["warning", 200e6], ["critical", 100e6]]) {
        const { blocks, bfree, bsize } = statfsSync(path);
        execFileSync("mount", ["--options-mode=ignore", "-o", `remount,size=${(blocks - bfree) * bsize + left}`, path]);
        await finds(cluster, new RegExp(`disk-space ${severity} m1: .* MB are left for ${flag}`));
      }
    });
  }

  test("a full queue, only while it refuses calls", async (t) => {
    const cluster = await used(t, [OURS], ["--proposals-in-flight-max=8"]);
    const [client, end] = [await cluster.client(), await delaySyncs(cluster.members[0], "200ms")];
    const flood = setInterval(() => client.put("a", "b").catch(() => {}), 10);
    await finds(cluster, /queue-full warning m1: .*: \d+ in the last \d+ s/).finally(() => clearInterval(flood));
    end();
    await lacks(cluster, /queue-full/);
  });

  test("many connections", async (t) => {
    const [ours, theirs] = [await used(t, [OURS], [`--memory-limit-bytes=${64 << 20}`]), await used(t, [ETCD])];
    // As many as that memory allows.
    execFileSync("prlimit", [`--pid=${theirs.members[0].pid}`, "--nofile=682"]);
    for (const [cluster, noun] of [[ours, "client connections"], [theirs, "file descriptors"]]) {
      const sockets = Array.from({ length: 560 }, () => net.connect(new URL(cluster.urls[0]).port, "127.0.0.1").on("error", () => {}).unref());
      await finds(cluster, new RegExp(`connections warning m1: .*5\\d\\d of 682 ${noun}`));
      sockets.forEach((socket) => socket.destroy());
    }
  });

  test("a database that a scrub cannot read", async (t) => {
    const cluster = await used(t, [OURS], ["--scrub-interval=1s"]);
    await lacks(cluster, /^scrub/m);
    await inject(cluster.members[0], "pread64", "error=ESTALE", `${cluster.directories[0]}/member/snap/db`);
    await finds(cluster, /scrub warning m1: .* since its start/);
  });

  test("a database that a client cannot read", async (t) => {
    const cluster = await used(t, [OURS], ["--value-cache-bytes=0"]);
    const client = await cluster.client();
    await client.putAll(1000, (number) => [`cold/${number}`, randomBytes(10_000)]);
    // A snapshot waits until all writes are committed. A commit after the failed read would stop the member.
    await cluster.ctl("snapshot", "save", `${cluster.directories[0]}/saved`);
    await cluster.ctl("defrag", "--command-timeout=1m");
    await inject(cluster.members[0], "pread64", "error=ESTALE", `${cluster.directories[0]}/member/snap/db`);
    await assert.rejects(client.list("cold/"));
    await finds(cluster, /read-faults warning m1: .*: \d+ since its start, 0 in the last/);
  });

  test("a long history, and the free space that its compaction leaves", async (t) => {
    const cluster = await used(t, [OURS], ["--value-compression=false", "--max-wals=1"]);
    await puts(t, cluster.urls[0], "--clients=4", "--total=3000", "--value-bytes=100000");
    await finds(cluster, /history warning/);
    assert.match(await follow(cluster, "history"), /bench/);
    const { header } = await (await cluster.client()).put("last", "");
    await cluster.ctl("compact", "--physical", "--command-timeout=1m", header.revision);
    await finds(cluster, /free-space warning m1/);
    await follow(cluster, "free-space");
    await lacks(cluster, /free-space/);
  });

  test("a listener on all addresses once authentication is off, and the alarm CORRUPT", async (t) => {
    const cluster = await used(t, [OURS], ["--listen-client-http-urls=http://0.0.0.0:2379"]);
    await cluster.enableAuth();
    await lacks(cluster, /open-access/);
    await cluster.ctl("auth", "disable");
    cluster.login = [];
    await request("http://127.0.0.1:2379/v3/maintenance/alarm", '{"action":"ACTIVATE","memberID":1,"alarm":"CORRUPT"}');
    await finds(cluster, /open-access warning m1/, /alarm critical : The alarm CORRUPT/, /Not checked on m1: disk, .*metrics cannot be read/);
    assert.ok((await follow(cluster, "alarm")).includes(cluster.urls[0]));
  });
});
