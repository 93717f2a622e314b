// Takes the pictures of the manual. The third argument is the directory for them.

import { setTimeout as sleep } from "node:timers/promises";

import { browse } from "./browser.js";
import { base64 } from "./lab.js";
import { DEPLOYMENT, scene } from "./scene.js";

const { cluster } = await scene();
const { url, origin } = await cluster.console();
const { browser, page, open, click } = await browse();

async function take(name, colorScheme) {
  await page.emulateMedia({ colorScheme });
  await page.mouse.move(0, 0);
  await page.screenshot({ path: `${process.argv[4]}/${name}.png` });
}

await open(url);
// The charts need a past.
await sleep(70_000);
await click("Space");
await take("space", "dark");
await click("Load");
await take("load", "dark");
await click("Changes");
await click("deleted 500 keys");
await take("changes", "light");
await open(`${origin}/#/keys?${new URLSearchParams({ prefix: base64("/registry/deployments/shop/"), key: base64(DEPLOYMENT) })}`);
await take("keys", "light");
cluster.members[1].kill("SIGSTOP");
await click("Cluster");
await sleep(12_000);
await take("cluster", "light");
await browser.close();
process.exit();
