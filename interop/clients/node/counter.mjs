// Counts upwards in one key with etcd3's default options, which repeat every write. Prints each acknowledged value.
import { setTimeout as sleep } from "node:timers/promises";
import { Etcd3 } from "etcd3";

const client = new Etcd3({ hosts: `http://${process.env.ENDPOINT}` });
for (let value = 1; ; value++) {
  await client.put("counter").value(value);
  console.log(value);
  await sleep(20);
}
