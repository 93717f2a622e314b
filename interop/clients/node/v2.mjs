// The Node client node-etcd, which speaks v2. Its own tests use no server.
import assert from "node:assert/strict";
import { once } from "node:events";
import { promisify } from "node:util";
import Etcd from "node-etcd";

// Of several members, it would ask any: what one has written, another may not have yet.
const client = new Etcd("localhost:4001");
// Each call has one with a callback: calls("set")("key", "value").
const calls = (name) => promisify(client[name].bind(client));
const [set, get, del, create, mkdir, rmdir] = ["set", "get", "del", "create", "mkdir", "rmdir"].map(calls);
const [compareAndSwap, compareAndDelete, watch, watchIndex] =
  ["compareAndSwap", "compareAndDelete", "watch", "watchIndex"].map(calls);
const refused = (call, errorCode) => assert.rejects(call, (error) => error.errorCode === errorCode);

const parts = {
  async keys() {
    assert.equal((await set("/node/a", "1")).action, "set");
    assert.equal((await set("/node/a", "2", { ttl: 60 })).prevNode.value, "1");
    assert.equal((await get("/node/a")).node.ttl, 60);
    await refused(get("/node/none"), 100);
    await refused(compareAndSwap("/node/a", "3", "wrong"), 101);
    assert.equal((await compareAndSwap("/node/a", "3", "2")).action, "compareAndSwap");
    await refused(compareAndDelete("/node/a", "wrong"), 101);
    assert.equal((await compareAndDelete("/node/a", "3")).action, "compareAndDelete");
  },

  async directories() {
    await mkdir("/node/empty");
    await refused(mkdir("/node/empty"), 102);
    const made = [(await create("/node/queue", "x")).node.key, (await create("/node/queue", "y")).node.key];
    const { nodes } = (await get("/node/queue", { recursive: true, sorted: true })).node;
    assert.deepEqual(nodes.map((node) => [node.key, node.value]), [[made[0], "x"], [made[1], "y"]]);
    await rmdir("/node/empty");
    await refused(rmdir("/node"), 108);
    await refused(del("/node/queue"), 102);
    await del("/node", { recursive: true });
    await refused(get("/node"), 100);
  },

  async synchronous() {
    assert.equal(client.setSync("/sync/a", "1").body.node.value, "1");
    assert.equal(client.getSync("/sync/a").body.node.value, "1");
    assert.equal(client.delSync("/sync/a").body.action, "delete");
    assert.equal(client.getSync("/sync/a").err.errorCode, 100);
    client.mkdirSync("/sync/b");
    assert.equal(client.rmdirSync("/sync", { recursive: true }).body.action, "delete");
  },

  async watches() {
    const { modifiedIndex } = (await set("/watched", "1")).node;
    await set("/watched", "2");
    assert.equal((await watchIndex("/watched", modifiedIndex + 1)).node.value, "2");
    const next = watch("/watched");
    // The change has to come after the request for it.
    const timer = setInterval(() => set("/watched", "3"), 100);
    assert.equal((await next).node.value, "3");
    clearInterval(timer);

    const watcher = client.watcher("/followed", modifiedIndex, { recursive: true });
    for (const value of ["1", "2", "3"]) {
      const changed = once(watcher, "change");
      await set(`/followed/${value}`, value);
      assert.equal((await changed)[0].node.value, value);
    }
    const deleted = once(watcher, "delete");
    await rmdir("/followed", { recursive: true });
    assert.equal((await deleted)[0].node.key, "/followed");
    watcher.stop();
  },

  async others() {
    assert.equal((await calls("raw")("GET", "v2/members", null, {})).members.length, 3);
    assert.ok(await calls("version")());
    // The client asks for what etcd has not had since release 2.
    await refused(calls("machines")(), 100);
    assert.match(await calls("leader")(), /404/);
  },
};

for (const [name, part] of Object.entries(parts)) {
  await part();
  console.log(name, "passed");
}
