// A browser beside clusters in trouble, and foreign pages beside a member with default settings.

import assert from "node:assert/strict";
import { once } from "node:events";
import http from "node:http";
import { after, afterEach, test } from "node:test";

import { browse } from "./browser.js";
import { delaySyncs } from "./faults.js";
import { Cluster, ETCD, OURS, base64, eventually, freePorts, request, start, stopAll } from "./lab.js";

const { browser, page, open, click } = await browse();
afterEach(stopAll);
after(() => browser.close());

const shows = (pattern) => eventually(async () => assert.match(await page.locator("main").innerText(), pattern));

async function edit(console, text) {
  await open(`${console.origin}/#/keys?${new URLSearchParams({ key: base64("key") })}`);
  await eventually(async () => {
    await click("Refresh", "button");
    await page.getByRole("button", { name: "Edit" }).click({ timeout: 3000 });
  });
  await page.locator("textarea").fill(text);
  for (const name of ["Review", "Write"]) await click(name, "button");
}

/** Makes a member a cluster of its own, which its former peers do not reach. */
async function splitOff(cluster, member) {
  const { spawnfile, spawnargs } = cluster.members[member];
  cluster.members[member].kill("SIGKILL");
  await once(cluster.members[member], "exit");
  const [port] = await freePorts(1);
  const peer = [`--listen-peer-urls=http://127.0.0.1:${port}`, `--initial-advertise-peer-urls=http://127.0.0.1:${port}`];
  const flags = spawnargs.slice(1).filter((flag) => !/^--(initial-cluster|.*-peer-urls)=/.test(flag));
  const others = cluster.members.filter((_, other) => other !== member);
  // A force is refused while a majority serves.
  others.forEach((other) => other.kill("SIGSTOP"));
  cluster.members[member] = start(spawnfile, [...flags, ...peer, "--force-new-cluster"]);
  const client = await cluster.client({ member });
  await eventually(() => client.put("key", "other side"));
  others.forEach((other) => other.kill("SIGCONT"));
  return client;
}

const stored = async (client) => atob((await client.call("kv/range", { key: base64("key"), serializable: true })).kvs[0].value);

for (const [name, program] of [["Quorate", OURS], ["etcd", ETCD]]) {
  test(`a console stays on its side of a split of ${name} while its endpoint is silent`, async () => {
    const cluster = await Cluster.of([program, program, program]);
    await cluster.ctl("put", "key", "own side");
    const console = await cluster.console("--allow-writes");
    await open(console.url);
    const other = await splitOff(cluster, 2);
    await shows(/The members are split.*this console\s+m1, m2.*other\s+m3/s);
    await edit(console, "edited");
    await eventually(async () => assert.equal(await stored(await cluster.client()), "edited"));

    cluster.members[0].kill("SIGSTOP");
    await click("Cluster");
    await shows(/The members are split.*m1: Is down/s);
    assert.doesNotMatch(await page.locator("main").innerText(), /force-new-cluster|m3: Is down/);
    assert.doesNotMatch(JSON.stringify(await console.call("key", { key: base64("key") })), /other side/);
    await console.call("write", { key: base64("key"), action: "delete", confirmed: (await other.put("key", "other side")).header.revision });
    assert.equal(await stored(other), "other side");
  });
}

test("a console does not follow its only endpoint to another timeline", async () => {
  const cluster = await Cluster.of([OURS, OURS, OURS]);
  const console = await cluster.console("--allow-writes");
  await open(console.url);
  const other = await splitOff(cluster, 0);
  cluster.members.slice(1).forEach((member) => member.kill("SIGKILL"));
  const written = await console.call("write", { key: base64("new"), action: { put: "" }, confirmed: "0" });
  assert.ok(written.error, JSON.stringify(written));
  assert.equal((await other.call("kv/range", { key: base64("new") })).kvs, undefined);
  await shows(/m1: Belongs to another cluster or timeline/);
});

test("beside a stalled disk and an etcd, a console names the member and writes at another", async () => {
  const cluster = await Cluster.of([[OURS, "--disk-stall-exit=0"], OURS, ETCD]);
  await cluster.ctl("put", "key", "first");
  const console = await cluster.console("--allow-writes");
  await open(console.url);
  await delaySyncs(cluster.members[0], "300s");
  const healthy = await cluster.client({ member: 1 });
  await eventually(() => healthy.put("other", ""));
  await shows(/m1 is stalled.*sheds clients/s);
  await edit(console, "edited");
  await shows(/Wrote key/);
  await eventually(async () => assert.equal(await stored(healthy), "edited"));
});

test("a refused login is no outage, and a user with one prefix is led there", async () => {
  const cluster = await Cluster.of([OURS, OURS, OURS]);
  await open((await cluster.console()).url);
  await cluster.enableAuth();
  await shows(/refuse this login now/);
  assert.doesNotMatch(await page.locator("body").innerText(), /Is down|Healthy/);

  for (const line of ["role add app", "role grant-permission app read /app/ --prefix", "user add app:password", "user grant-role app app", "put /app/a 1"]) {
    await cluster.ctl(...line.split(" "));
  }
  await cluster.ctl("put", "/other", "", `--lease=${(await cluster.ctl("lease", "grant", "600")).split(" ")[1]}`);
  cluster.login = ["--user=app:password"];
  await open((await cluster.console()).url);
  await click("Changes");
  await click("/app/");
  await shows(/created\s+\/app\/a/);
  for (const name of ["Keys", "Leases"]) await click(name);
  await shows(/may not list the leases/);
});

test("a foreign page neither reads nor writes a member, also under a name that it has pointed there", async () => {
  const cluster = await Cluster.of([OURS], "--enable-v2");
  const [client, [url]] = [await cluster.client(), cluster.urls];
  await request(`${url}/v2/keys/a?value=planted`, "", { method: "PUT" });
  const { revision } = (await client.put("key", "planted")).header;
  const site = http.createServer((_, response) => response.setHeader("Content-Type", "text/html").end()).listen(0, "127.0.0.1");
  await once(site, "listening");
  const rebound = url.replace("127.0.0.1", "rebound.test");
  for (const [address, member] of [[`http://127.0.0.1:${site.address().port}`, url], [`${rebound}/version`, rebound]]) {
    await page.goto(address);
    const seen = await page.evaluate(async ([member, body]) => {
      const fetched = (path, options) => fetch(member + path, options).then((response) => response.text(), String);
      const socket = (path) => new Promise((resolve) => {
        const opened = new WebSocket(member.replace("http", "ws") + path);
        Object.assign(opened, { onopen: () => resolve("planted: open"), onerror: () => resolve("refused") });
      });
      const form = (path, enctype, name) => new Promise((resolve) => {
        const frame = document.body.appendChild(Object.assign(document.createElement("iframe"), { name: path }));
        const element = document.body.appendChild(Object.assign(document.createElement("form"), { action: member + path, method: "POST", enctype, target: path }));
        element.append(Object.assign(document.createElement("input"), { name, value: '"}' }));
        frame.onload = () => resolve("");
        element.submit();
      });
      const hidden = { headers: { "Accept-Language": "" }, referrerPolicy: "no-referrer" };
      return Promise.all([
        fetched("/v3/kv/range", { method: "POST", body }), fetched("/v3/kv/put", { method: "POST", body, mode: "no-cors" }),
        fetched("/v2/keys/a"), fetched("/v2/keys/a", hidden), fetched("/v2/keys/a?value=b", { method: "PUT" }), socket("/v3/watch"),
        form("/v3/kv/put", "text/plain", '{"key":"YQ'), form("/v2/keys/queue", "application/x-www-form-urlencoded", "value"),
      ]);
    }, [member, JSON.stringify({ key: base64("key") })]);
    assert.doesNotMatch(seen.join(), /planted|cGxhbnRl/);
  }
  site.close();
  assert.equal((await client.call("kv/range", { key: base64("key") })).header.revision, revision);
  const peer = (await cluster.json("member", "list")).members[0].peerURLs[0];
  assert.equal((await page.goto(`${peer}/members`)).status(), 403);
});
