// `doctor`, `du`, `top`, `history` and the console's calls, on real members.

import assert from "node:assert/strict";
import { execFileSync } from "node:child_process";
import { randomBytes, randomInt } from "node:crypto";
import { readFileSync, readdirSync, writeFileSync } from "node:fs";
import { setTimeout as sleep } from "node:timers/promises";
import { after, suite, test } from "node:test";

import { Cluster, ETCD, OURS, base64, eventually, freePorts, request, start, stopAll } from "./lab.js";

const TOOLS = new URL("../../crates/tools/", import.meta.url);
// The disk of the machine that runs the test is not the subject.
const FAST = "--unsafe-no-fsync";
const rules = async (cluster) => (await cluster.json("doctor")).findings.map((finding) => finding.rule).sort();

after(stopAll);

suite("commands", { concurrency: 3 }, () => {
  test("du equals a model under random writes and compactions", async () => {
    const [cluster, model] = [await Cluster.of([OURS], FAST), new Map()];
    const client = await cluster.client();
    const field = (number) => (number ? 1 + Math.ceil(number.toString(2).length / 7) : 0);
    let revision = 1;
    for (let round = 0; round < 6; round += 1) {
      for (let step = 0; step < 400; step += 1) {
        // In the second round one key gets more revisions than a step of the walk reads.
        const key = round === 1 ? "/0/busy" : Array.from({ length: randomInt(1, 5) }, () => `/${randomInt(4)}`).join("");
        const [records, length] = [model.get(key) ?? [], randomInt(300)];
        const { version = 0, created = revision + 1 } = records.at(-1) ?? {};
        revision += 1;
        if (version && randomInt(4) === 0) {
          await client.call("kv/deleterange", { key: base64(key) });
          records.push({ revision, bytes: 18 + 2 + key.length });
        } else {
          await client.put(key, randomBytes(length));
          const bytes = 17 + 2 + key.length + field(created) + field(revision) + field(version + 1) + field(length) + length;
          records.push({ revision, created, version: version + 1, bytes });
        }
        model.set(key, records);
      }
      if (round % 2 === 0) {
        const at = revision - randomInt(300);
        await cluster.ctl("compact", "--physical", at);
        const stays = (record, place, all) => record.revision >= at || (record.version && !(all[place + 1]?.revision <= at));
        model.forEach((records, key) => model.set(key, records.filter(stays)));
      }
      const check = ({ name: { text }, kind, keys, liveBytes, oldRevisions, oldBytes, children }) => {
        const expected = [0, 0, 0, 0];
        for (const [key, records] of model) {
          for (const record of (kind === "key" ? key === text : key.startsWith(text)) ? records : []) {
            const column = record.version && record === records.at(-1) ? 0 : 2;
            expected[column] += 1;
            expected[column + 1] += record.bytes;
          }
        }
        assert.deepEqual([keys, liveBytes, oldRevisions, oldBytes], expected, `${kind} ${text}`);
        children.forEach(check);
      };
      for (const words of [["--depth=4"], ["/1", "--depth=1"]]) {
        const { total, largest, mostRewritten } = await cluster.json("du", ...words);
        [total, ...largest, ...mostRewritten].forEach(check);
      }
    }
  });

  test("du and history print these texts, with names escaped and secrets withheld", async () => {
    const cluster = await Cluster.of([OURS]);
    const client = await cluster.client();
    for (const pair of [["/app/a", '{"n":1}'], ["/app/a", '{"n":2}'], ["/\x1b[2J/b", "\x07"], ["/app/secrets/c", "planted"]]) await client.put(...pair);
    const printed = await cluster.ctl("du", "--keys=1") + await cluster.ctl("history", "/", "--prefix", "--diff", "--limit=3");
    const timeless = printed.replace(/^.{20}(?= {2}revision)/gm, "TIME").replace(/Members know.*\n/, "");
    assert.equal(timeless, readFileSync(new URL("texts.txt", import.meta.url), "utf8"));
  });

  test("history pages through all revisions of both servers, down to a compaction", async () => {
    for (const program of [OURS, ETCD]) {
      const cluster = await Cluster.of([program], FAST);
      const [client, expected, found] = [await cluster.client(), [], []];
      for (let revision = 2; revision < 700; revision += 1) {
        await client.put(revision % 50 ? "other" : "a/rare", `${revision}`);
        if (revision % 50 === 0 && revision > 120) expected.unshift(`${revision}`);
      }
      await cluster.ctl("compact", "120");
      let page = { older: "0" };
      while (page.older) {
        page = await cluster.json("history", "a/", "--prefix", "--limit=4", `--rev=${page.older}`);
        found.push(...page.changes.map((change) => change.revision));
      }
      assert.deepEqual([found, page.compacted], [expected, "120"]);
      assert.match(await cluster.ctl("history", "a/none"), /^No changes in the revisions 120 to 699\./);
      assert.match(await cluster.ctl("history", "a/rare", "--rev=100"), /^The history before revision 120 is compacted/);
      assert.match((await cluster.run("export", "a/", "--rev=100")).err, /Only a snapshot or a backup/);
      if (program !== ETCD) continue;
      assert.match(await cluster.ctl("history", "a/rare"), /-600\n {4}\+650.*No member reports the times/s);
      for (const command of ["du", "top"]) assert.match((await cluster.run(command)).err, /m1: etcd does not report this/);
    }
  });

  test("history offers to undo only the newest deletion that it shows, and knows who has revoked a lease", async () => {
    const cluster = await Cluster.of([OURS], FAST);
    const client = await cluster.client();
    const undo = async (...words) => (await cluster.json("history", ...words)).undo?.replace("quorate ctl revert --to-revision ", "").replace(/ --endpoints=\S+/, "");
    await client.call("lease/grant", { ID: 7, TTL: 900 });
    await client.putAll(300, (number) => [`/${number % 2}/${number}`, "", 7]);
    await client.deleteAll("/0/");
    await cluster.ctl("del", "/1/1");
    assert.deepEqual([await undo(), await undo("/0/2"), await undo("--rev=5")], ["5 /1/1", "4 /0/2", "4 --prefix /0/"]);
    await cluster.ctl("lease", "revoke", "7");
    for (let revision = 2; revision <= 7; revision += 1) await cluster.ctl("compact", revision);
    const { calls, notes } = await cluster.json("history", "--since=1h");
    assert.deepEqual([await undo(), ...calls.map((call) => call.deleted ?? call.method)], [undefined, "Compact", "Compact", "Compact", 149, 150]);
    assert.match(notes.join(), /--since are not left out/);
  });

  test("a member that was paused gives no time to what it has missed, and du does not wait for it", async () => {
    const cluster = await Cluster.of([ETCD, ETCD, OURS], FAST);
    const { call } = await cluster.console();
    await sleep(1500);
    cluster.members[2].kill("SIGSTOP");
    await eventually(() => cluster.ctl("put", "missed", "1"));
    assert.match((await call("space")).error, /no member reports/);
    await sleep(2000);
    cluster.members[2].kill("SIGCONT");
    await sleep(3000);
    await eventually(async () => {
      await cluster.ctl("put", "seen", "1");
      const { changes } = await cluster.json("history", "--limit=200");
      assert.deepEqual([changes[0].timeMs > 0, changes.at(-1).timeMs], [true, null]);
    });
  });

  test("doctor names endpoints that are no members", async () => {
    const [cluster, other] = [await Cluster.of([OURS], FAST), await Cluster.of([OURS], FAST)];
    const proxy = `127.0.0.1:${await freePorts(1)}`;
    start(OURS, ["grpc-proxy", "start", `--endpoints=${cluster.urls}`, `--listen-addr=${proxy}`]);
    await eventually(async () => assert.match(await cluster.ctl("doctor", `--endpoints=${proxy}`), /^The only voter is up.*it is a proxy/s));
    const { code, out } = await cluster.run("doctor", `--endpoints=${other.urls}`);
    assert.match(out, /^The members are split.*shown below.*other.*CRITICAL.*different cluster IDs/s);
    assert.equal(code, 1);
  });

  test("the metrics that doctor reads count the gateway's calls as etcd's do", async () => {
    const [ours, theirs] = await Promise.all([OURS, ETCD].map(async (program) => {
      const cluster = await Cluster.of([program], FAST);
      const client = await cluster.client();
      await client.put("a/b", "c");
      await assert.rejects(client.put("", "c"));
      await client.call("lease/keepalive", { ID: 1 });
      // etcd also counts an error and the end of a stream as messages.
      const counted = /^grpc_server_((started|handled).*"(Put|LeaseKeepAlive)|msg_received.*"Put|msg_sent.*"LeaseKeepAlive)".* [1-9]$/gm;
      return (await request(`${cluster.urls[0]}/metrics`)).text.match(counted).sort();
    }));
    assert.deepEqual(ours, theirs);
  });

  test("doctor finds nothing in a healthy cluster, and names what is planted", async () => {
    const cluster = await Cluster.of([OURS, OURS, ETCD]);
    await cluster.ctl("put", "key", "value");
    assert.deepEqual(await rules(cluster), []);
    await (await cluster.client()).call("maintenance/alarm", { action: "ACTIVATE", memberID: 1, alarm: "NOSPACE" });
    assert.deepEqual(await rules(cluster), ["alarm"]);
    await cluster.paste((await cluster.json("doctor")).findings[0].command);
    cluster.members[1].kill("SIGSTOP");
    cluster.members[2].kill("SIGKILL");
    await eventually(async () => assert.deepEqual(await rules(cluster), ["member-down", "member-down", "no-leader"]));
    const [{ code, out }, du, top, console] = await Promise.all([cluster.run("doctor"), cluster.json("du"), cluster.json("top"), cluster.console()]);
    assert.match(`${code} ${out}`, /^1 1 of 3 voters is up; the cluster has no quorum.*CRITICAL {2}m2: Is down/s);
    assert.deepEqual([du.total.keys, top.notes[0]], [1, "Without m2: it does not answer."]);
    assert.match(JSON.stringify(await console.call("folder")), /"label":"key".*There is no leader/);
  });

  test("doctor reads a member's settings, certificate, quota and watchers", async () => {
    const make = (name, ...more) => {
      const [crt, key] = ["crt", "key"].map((kind) => `${process.env.WORK}/${name}.${kind}`);
      execFileSync("openssl", ["req", "-x509", "-newkey", "rsa:2048", "-nodes", "-subj", `/CN=${name}`, "-keyout", key, "-out", crt, ...more], { stdio: "ignore" });
      return [crt, key];
    };
    // A rotation has begun, and the CA in use expires first.
    const [[ca, caKey], [next]] = [make("old", "-days=20"), make("next", "-days=900")];
    const [crt, key] = make("m1", "-days=900", "-CA", ca, "-CAkey", caKey);
    writeFileSync(ca, readFileSync(next), { flag: "a" });
    const cluster = await Cluster.of([OURS], FAST, "--cors=*", "--enable-v2", `--peer-cert-file=${crt}`, `--peer-key-file=${key}`,
      `--peer-trusted-ca-file=${ca}`, "--quota-backend-bytes=20000000");
    const client = await cluster.client({ localAddress: "127.0.0.9" });
    await request(`${cluster.urls[0]}/v2/keys/a/b?value=plain`, "", { method: "PUT" });
    assert.match(await cluster.ctl("du") + await cluster.ctl("history", "--diff"), /\(v2\) \/a\/\n.* \+plain\n/s);
    await new Promise((resolve) => client.watch("large/", resolve));
    await assert.rejects(client.putAll(3000, (number) => [`large/${number}`, randomBytes(10_000)]), /space exceeded/);
    // With v2, the member clears the alarm by itself.
    const found = (await rules(cluster)).filter((rule) => rule !== "alarm");
    assert.deepEqual(found, ["browsers", "certificate", "no-fsync", "quota", "slow-watchers"]);
    for (const { rule, command } of (await cluster.json("doctor")).findings) if (command && rule !== "alarm") await cluster.paste(command);
    const { watchers: [row], prefixes } = await cluster.json("top", "--by-client=127.0.0.9");
    assert.deepEqual([row.client, row.stalled, prefixes[0].name.text, prefixes[0].errors], ["127.0.0.9", 1, "large/", 1]);
  });

  test("no route answers a foreign host or origin, no call answers without the token, and none has a secret", async () => {
    const cluster = await Cluster.of([OURS], "--warning-unary-request-duration=1ns");
    await cluster.enableAuth();
    const client = await cluster.client({ user: "root" });
    const secrets = { "/registry/secrets/a": "planted", "/hidden/a": "planted", "/b": readFileSync(new URL("testdata/kubernetes/secret", TOOLS)), "/c": "k8s:enc:planted" };
    const calls = [...readFileSync(new URL("src/console/calls.rs", TOOLS), "utf8").matchAll(/^ {12}"(\w+)".*=>/gm)].map((match) => match[1]);
    assert.ok(calls.includes("session") && calls.includes("write"));
    const { origin, headers, call } = await cluster.console("--hide=/hidden/", "--allow-writes");
    for (const [key, value] of Object.entries(secrets)) {
      const { revision } = (await client.put(key, value)).header;
      for (const name of calls) {
        assert.doesNotMatch(JSON.stringify(await call(name, { key: base64(key), revision, seconds: 60, action: "delete" })), /planted|cGxhbnRl|"error"/, name);
      }
    }
    const files = readdirSync(new URL("assets", TOOLS)).filter((name) => name !== "types.js");
    for (const [path, body] of [...calls.map((name) => [`api/${name}`, "{}"]), ...["", ...files].map((name) => [name])]) {
      const status = async (changed) => {
        const response = await request(`${origin}/${path}`, body, { headers: Object.fromEntries(Object.entries({ ...headers, ...changed }).filter(([, value]) => value)) });
        assert.match(response.headers["content-security-policy"], /default-src 'none'/);
        return response.status;
      };
      const foreign = [{ Host: "localhost.test", Origin: "http://localhost.test" }, { Origin: "http://127.0.0.1:1" }, { Origin: "null" }];
      const incomplete = [{ Authorization: null }, { Authorization: `Bearer ${"A".repeat(43)}` }, { Origin: null }, { "Content-Type": "text/plain" }];
      assert.deepEqual(await Promise.all([...foreign, ...incomplete].map(status)), [403, 403, 403, ...(body ? [401, 401, 403, 400] : [200, 200, 200, 200])], path);
    }
    const readOnly = await cluster.console();
    assert.deepEqual(await readOnly.call("write", { key: base64("/new"), action: { put: "" }, confirmed: "0" }), { error: "there is no such call" });
  });

  test("the commands that doctor offers for NOSPACE make both servers writable again", async () => {
    await Promise.all([[OURS, ["du", "alarm"]], [ETCD, ["compact", "defrag", "alarm"]]].map(async ([program, steps]) => {
      const cluster = await Cluster.of([program], FAST, "--quota-backend-bytes=4000000");
      const client = await cluster.client();
      // With larger values, etcd's last commits can free so many pages that a defragmentation alone is enough.
      const put = () => client.put("rewritten", randomBytes(10_000));
      await assert.rejects(async () => {
        for (;;) await put();
      }, /space exceeded/);
      for (const step of steps) {
        const { command } = (await cluster.json("doctor")).findings.find((finding) => finding.rule === "alarm");
        assert.equal(command.split(" ")[2], step);
        const offered = /^ {2}\$ (.* compact .*)/m.exec(await cluster.paste(command));
        if (step === "du") await cluster.paste(offered[1]);
      }
      await put();
    }));
  });

  test("a search is bounded, continues, and finds binary keys and a user's own keys on both servers", async () => {
    for (const program of [OURS, ETCD]) {
      const cluster = await Cluster.of([program], FAST);
      const client = await cluster.client();
      await client.putAll(51_000, (number) => [`/a/${number}`, ""]);
      for (const key of ["\0pay", "/b/Pay/Ä", "/c/pay", Buffer.from("\xff\xfepay", "latin1")]) await client.put(key, "");
      // More ranges than one call reads.
      const grants = ["read /b/ --prefix", "read /b/P /b/Q", "write /c/pay", ...Array.from({ length: 12 }, (_, number) => `read /a/${number}`)];
      for (const line of ["user add reader:pw", "role add r", "user grant-role reader r", ...grants.map((grant) => `role grant-permission r ${grant}`)]) {
        await cluster.ctl(...line.split(" "));
      }
      await cluster.enableAuth();
      const [root, reader] = await Promise.all([cluster.console(), cluster.console("--user=reader:pw")]);
      const search = async ({ call }, part, prefix = "") => {
        const all = { keys: [], searched: 0 };
        for (let page = { next: { base64: "" } }; page.next; all.searched += page.searched) {
          page = await call("search", { key: base64(prefix), part, from: page.next.base64 });
          assert.ok(page.searched <= 50_000 && page.keys.length <= 200, page.error);
          all.keys.push(...page.keys.map((key) => key.text));
        }
        return all;
      };
      assert.deepEqual(await search(root, "pAy"), { keys: ["\\x00pay", "/b/Pay/Ä", "/c/pay", "\\xff\\xfepay"], searched: 51_004 });
      assert.deepEqual(await search(root, "\\xfep", [0xff]), { keys: ["\\xff\\xfepay"], searched: 1 });
      assert.deepEqual(await search(reader, "pay/ä"), { keys: ["/b/Pay/Ä"], searched: 13 });
      assert.match((await reader.call("search", { part: "pay" })).notes[0], /Only the keys that this user may read/);
      const { keys } = await search(root, "a", "/a/11");
      assert.deepEqual([keys.length, new Set(keys).size], [1111, 1111]);
    }
  });

  test("the check before a write expands no alias, survives deep nesting, and leaves plain text alone", async () => {
    const cluster = await Cluster.of([OURS], FAST);
    const [client, { call }] = await Promise.all([cluster.client(), cluster.console("--allow-writes")]);
    const aliases = Array.from({ length: 40 }, (_, level) => `a${level + 1}: &a${level + 1} [*a${level}, *a${level}]\n`).join("");
    const deep = "[".repeat(100_000) + "]".repeat(100_000);
    for (const [key, old, put, expected] of [
      ["key", "a: 1", `a0: &a0 x\n${aliases}`, /^none/],
      ["key", "a: 1", "- ".repeat(50_000), /^none/],
      ["key", "a: 1", `a: ${deep}`, /not checked as YAML/],
      ["key", "a: 1", "a: !tag 1\nb: *missing", /unknown anchor at line 2/],
      ["key", "[]", deep, /^none/],
      ["key", "\ufeff[]", "\ufeff[1e999]", /^none/],
      ["key", "[]", "", /not valid JSON/],
      ["key", "http://host:1", "a: b: c", /^none/],
      ["key", '{"a": 1,}', "{", /^none/],
      ["new.json", null, "{", /not valid JSON/],
    ]) {
      if (old) await client.put(key, old);
      const { warning } = await call("write", { key: base64(key), action: { put } });
      assert.match(warning === null ? "none" : warning.text, expected);
    }
  });

  test("ordinary text is editable, an edit brings back no expired key, and nodes of v2 have their paths", async () => {
    const cluster = await Cluster.of([OURS], FAST, "--enable-v2");
    const [client, { call }] = await Promise.all([cluster.client(), cluster.console("--allow-writes")]);
    const [key, long] = [base64("key"), JSON.stringify(Array.from({ length: 6000 }, (_, id) => ({ id, t: [1, 2, 3] })))];
    for (const text of ["Prix\u00a0: 10 €", "山田\u3000太郎", "👩\u200d💻", long]) {
      await client.put("key", text);
      assert.equal((await call("key", { key })).key.value.editable, text);
    }
    const review = await call("write", { key, action: { put: long.replace("5999", "7777") } });
    assert.ok(review.difference.lines.includes('+{"id":7777,'));
    await cluster.ctl("del", "key");
    for (const confirmed of [undefined, review.current, "0"]) {
      assert.match((await call("write", { key, action: { put: "edited" }, since: review.current, confirmed })).error, /lease has expired/);
    }
    await fetch(`${cluster.urls[0]}/v2/keys/network/config?value=1`, { method: "PUT" });
    assert.equal((await call("search", { part: "network/config" })).keys[0].text, "(v2) /network/config");
    const root = (await call("folder", { key: "" })).entries.find((entry) => entry.label === "(v2) /");
    assert.deepEqual((await call("folder", { key: root.name.base64 })).entries.map((entry) => entry.label), ["network/"]);
  });

  test("the tree counts large folders, has pages, and shows a user only its own keys", async () => {
    const cluster = await Cluster.of([OURS], FAST);
    const client = await cluster.client();
    await client.putAll(2500, (number) => [`/a/many/${number}`, ""]);
    await client.putAll(3, (number) => [["/a/z", "/b/1", "/c/1"][number], ""]);
    for (const line of ["user add reader:pw", "role add r", "user grant-role reader r", "role grant-permission r read /a/many/1 --prefix", "role grant-permission r read /c/1"]) {
      await cluster.ctl(...line.split(" "));
    }
    await cluster.enableAuth();
    const [root, reader] = await Promise.all([cluster.console(), cluster.console("--user=reader:pw")]);
    const entries = async ({ call }, prefix) => (await call("folder", { key: base64(prefix) })).entries.map(({ label, keys }) => `${label} ${keys}`);
    assert.deepEqual(await entries(root, "/a/"), ["many/ 2500", "z null"]);
    assert.deepEqual(await entries(reader, ""), ["/a/ 1111", "/c/ 1"]);
    assert.match((await reader.call("space")).error, /needs the role root/);
    const labels = [];
    for (let page = { next: { base64: "" } }; page.next; labels.push(...page.entries.map((entry) => entry.label))) {
      page = await root.call("folder", { key: base64("/a/many/"), from: page.next.base64 });
    }
    assert.deepEqual([labels.length, new Set(labels).size], [2500, 2500]);
  });
});
