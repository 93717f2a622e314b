// The console in a browser.

import assert from "node:assert/strict";
import { once } from "node:events";
import { readFileSync } from "node:fs";
import http from "node:http";
import { after, afterEach, test } from "node:test";

import axe from "axe-core";

import { browse } from "./browser.js";
import { Cluster, OURS, base64, eventually, stopAll } from "./lab.js";
import { DEPLOYMENT, scene } from "./scene.js";

const { cluster, client, stop } = await scene();
const console = await cluster.console("--allow-writes");
const { browser, page, settled, open, click } = await browse();
const problems = [];
page.on("pageerror", (error) => problems.push(error.stack));
page.on("dialog", (dialog) => problems.push(dialog.message()));
await page.exposeFunction("report", (problem) => problems.push(problem));
await page.addInitScript(() => addEventListener("securitypolicyviolation", (event) => window.report(event.violatedDirective)));
await open(console.url);

afterEach(() => assert.deepEqual(problems.splice(0), []));
after(() => Promise.all([stop(), stopAll(), browser.close()]));

const view = (screen, keys = {}) => open(`${console.origin}/#/${screen}?${new URLSearchParams(Object.entries(keys).map(([name, key]) => [name, base64(key)]))}`);
const shows = (pattern, selector = "main") => eventually(async () => assert.match(await page.locator(selector).first().innerText(), pattern));
const firstRow = (table) => `table[aria-label="${table}"] tbody tr`;

async function isAccessible() {
  await page.evaluate(`window.axe ? null : (() => { ${axe.source} })()`);
  for (const colorScheme of ["dark", "light"]) {
    await page.emulateMedia({ colorScheme });
    const { violations } = await page.evaluate(() => window.axe.run({ resultTypes: ["violations"], preload: false }));
    assert.deepEqual(violations.map(({ id, nodes: [node] }) => `${colorScheme} ${id}: ${node.html} ${node.failureSummary}`), []);
  }
}

test("the token leaves the address, and etcd is a member like the others", async () => {
  assert.equal(page.url(), `${console.origin}/#/cluster`);
  await shows(/3 of 3 voters are up.*etcd 3\.7/s);
  await shows(/p99 of the last \d+ s.*MB of [\d.]+ [MGT]B.*Not checked on m3: .*memory/s);
  await isAccessible();
});

test("one click finds the large prefix", async () => {
  await click("Space");
  await shows(/^\/registry\/events\/\s/, firstRow("Prefixes"));
  await isAccessible();
});

test("one click finds the busy client, and a second what it does", async () => {
  await click("Load");
  await shows(/^127\.0\.0\.42/, firstRow("Clients"));
  await isAccessible();
  await click("127.0.0.42");
  await shows(/Without m3.*\/registry\/pods\/shop\/.*inventory-sync.*Range/s);
});

test("one click finds the deletion, and a second the command that undoes it", async () => {
  await click("Changes");
  await shows(/deleted 500 keys.*configmaps\/shop.*cleanup-job at 127\.0\.0\.77/s, firstRow("Large deletions and administration"));
  const newest = await page.locator(".list a").first().innerText();
  await eventually(async () => assert.notEqual(await page.locator(".list a").first().innerText(), newest));
  await click("deleted 500 keys");
  await isAccessible();
  const command = await page.locator(".command code").first().innerText();
  assert.match(await cluster.paste(command), /would create 500 keys.*--apply/s);
});

test("the keyboard leads to an object of Kubernetes, and its difference is shown", async () => {
  await page.keyboard.press("5").then(settled);
  await page.keyboard.type("//registry/deployments/shop/\n").then(settled);
  for (const key of ["Tab", "Tab", "Tab", "ArrowDown", "ArrowUp", "Enter"]) await page.keyboard.press(key);
  await shows(/apps\/v1 Deployment.*image: shop\/checkout:1\.9\.0/s);
  await click(/^Version 3/);
  await shows(/checkout:1\.8\.3/, "del");
  await isAccessible();
  await click("Leases");
  await shows(/15 min\s+500\s+cilium/);
  await isAccessible();
  await view("keys", { key: "/registry/secrets/shop/secret-00000" });
  await shows(/is withheld/);
});

test("a write shows its difference, yields to another client, and keeps the lease", async () => {
  const { ID } = await client.call("lease/grant", { TTL: 900 });
  const stored = async (key) => (await client.call("kv/range", { key: base64(key) })).kvs?.[0];
  await client.put("edited", "first", ID);
  await view("keys", { key: "edited" });
  await click("Edit", "button");
  await page.locator("textarea").fill("mine");
  await click("Review", "button");
  await shows(/-first\s+\+mine/, "dialog");
  await client.put("edited", "theirs", ID);
  await click("Write", "button");
  await shows(/Another client has changed the key.*-theirs\s+\+mine/s, "dialog");
  await isAccessible();
  assert.equal((await stored("edited")).value, base64("theirs"));
  await click("Write", "button");
  await shows(/Version 3/);
  const { value, lease } = await stored("edited");
  assert.deepEqual([value, lease], [base64("mine"), ID]);
  assert.match(console.printed.join(""), /put "edited": revision \d+/);

  const before = (await stored(DEPLOYMENT)).value;
  await view("keys", { key: DEPLOYMENT });
  for (const name of ["Delete", "Delete the key"]) await click(name, "button");
  await shows(/does not exist/);
  await click("All changes");
  await click(/deleted/);
  for (const name of ["Bring back the version before", "Write"]) await click(name, "button");
  await eventually(async () => assert.equal((await stored(DEPLOYMENT)).value, before));
  await shows(/Brought back/);
});

test("a repeated Enter confirms nothing, and Escape asks before it discards a text", async () => {
  await client.put("entered", "first");
  await view("keys", { key: "entered" });
  await click("Edit", "button");
  await page.locator("textarea").fill("mine");
  await page.keyboard.press("Escape");
  await shows(/Press Escape again/, "dialog");
  await client.put("entered", "theirs");
  await page.getByRole("button", { name: "Review" }).focus();
  for (let count = 0; count < 20; count++) await page.keyboard.press("Enter", { delay: 15 });
  await shows(/Another client has changed the key/, "dialog");
  assert.equal((await client.call("kv/range", { key: base64("entered") })).kvs[0].value, base64("theirs"));
  await page.evaluate(() => document.querySelector("dialog").close());
});

test("all keys of a large deletion can be listed", async () => {
  await client.putAll(200, (number) => [`many/${1000 + number}`, ""]);
  await client.deleteAll("many/");
  await view("changes", { prefix: "many/" });
  await click(/200 deleted/);
  await click("Show them");
  await shows(/many\/1199/);
});

test("a part of a name finds keys, and the search says how far it has come", async () => {
  await client.put("/config/Payments/limit", "250");
  await view("keys", { prefix: "payments" });
  await click("Search for it");
  await shows(/Found 1 in [\d,]+ keys\. The search has reached the end/);
  await click("/config/Payments/limit");
  await shows(/^250/, ".code");
  await isAccessible();
  await page.getByRole("searchbox").fill("identities");
  await page.keyboard.press("Enter");
  for (const keys of ["keys", "further keys"]) {
    await shows(new RegExp(`Found 200 in [\\d,]+ ${keys}\\. More keys remain`));
    await click("Continue the search");
  }
  await shows(/Found 100 in .* has reached the end/);
});

const valueOf = async (key) => Buffer.from((await client.call("kv/range", { key: base64(key) })).kvs[0].value, "base64").toString();

async function beginEdit(key, value) {
  await client.put(key, value);
  await view("keys", { key });
  await click("Edit", "button");
}

async function review(text, replacement) {
  await page.locator("textarea").fill((await page.locator("textarea").inputValue()).replace(text, replacement));
  await click("Review", "button");
}

test("JSON and YAML have colors in the viewer and in the editor, and stay text", async () => {
  for (const [key, value, expected] of [
    ["json", '{"a":"<b>\\": 1","n":[-1.5,null]}', ['field "a":', 'string "<b>\\": 1"', 'field "n":', "literal -1.5", "literal null"]],
    ["yaml", "a: <b>#1 # c\nl:\n- t: |\n    x: 1\n  n: 2", ["field a:", "string <b>#1", "comment # c", "field l:", "field t:", "string |", "string     x: 1", "field n:", "literal 2"]],
    ["text", 'say "1" or 2', []],
  ]) {
    await beginEdit(`colors/${key}`, value);
    for (const shown of [page.locator(".code"), page.locator(".editor pre")]) {
      assert.deepEqual(await shown.locator(".field, .string, .literal, .comment, b").evaluateAll((all) => all.map((each) => `${each.className} ${each.textContent}`)), expected);
      assert.equal(await shown.textContent(), `${await page.locator("textarea").inputValue()}\n`);
    }
    await isAccessible();
    await click("Cancel", "button");
  }
});

test("an edit changes only the bytes that the user has changed", async () => {
  const values = [
    '{"n":18446744073709551617,"n":1.10,"s":"\\u00e4, \\": ","v":"old"}\n', '{"v": "old", "l": [1e999, {}]}', '{ "v" :"old" }',
    '\ufeff{\r\n\t"v": "old"\r\n}\r\n', "\ufeff# c\r\nv: old\r\n", "\n\nold \n",
  ];
  for (const [number, value] of values.entries()) {
    await beginEdit(`bytes/${number}`, value);
    if (number < 2) assert.match(await page.locator("textarea").inputValue(), /^{\n {2}"/);
    await review("old", "new");
    await click("Write", "button");
    await shows(/Version 2/);
    assert.equal(await valueOf(`bytes/${number}`), value.replace("old", "new"));
  }
  await client.put("bytes/mixed", "a\r\nb\n");
  await view("keys", { key: "bytes/mixed" });
  await shows(/cannot be edited here, because it mixes CRLF and LF/);
});

test("an edit that breaks JSON or YAML gets a warning, and can be written on purpose", async () => {
  for (const [key, value, warning] of [
    ["one-line", '{"a":1,"b":2}', /not valid JSON: expected `,` or `}` at line 3/],
    ["indented", '{\n\t"a": 1,\n\t"b": 2\n}', /not valid JSON: .* at line 3/],
    ["yaml", "a: 1\r\n---\r\nb: 2\r\n", /not valid YAML: mapping values are not allowed .* at line 3/],
  ]) {
    await beginEdit(`broken/${key}`, value);
    await review("2", "2: 3");
    await shows(warning, "dialog");
    assert.deepEqual([await valueOf(`broken/${key}`), await page.locator("dialog del").count()], [value, 1]);
    await isAccessible();
    await click("Back", "button");
    assert.match(await page.locator("textarea:focus").evaluate((field) => field.value.slice(field.selectionStart)), /^\s*"?b/);
    for (const name of ["Review", "Write anyway"]) await click(name, "button");
    await shows(/Version 2/);
    assert.match(await valueOf(`broken/${key}`), /2: 3/);
  }
});

test("Changes does not take members that it may not ask for members that remember nothing", async (context) => {
  context.after(() => open(console.url));
  await cluster.ctl("user", "add", "guest:pw");
  await open((await cluster.console("--user=guest:pw")).url);
  await click("Changes");
  await shows(/What has changed, when, and by whom\?.*Unknown: no member could be asked/s);
});

test("at 1280 px, the table of members fits with a wide font", async (context) => {
  const wide = page.viewportSize();
  context.after(() => page.setViewportSize(wide));
  await page.setViewportSize({ width: 1280, height: 800 });
  await click("Cluster");
  const hidden = await page.locator(".scroll:has(.member)").first().evaluate((table) => {
    for (const cell of table.querySelectorAll("th, td")) cell.style.fontFamily = "DejaVu Sans";
    table.querySelector(".member b").textContent = "ip-10-0-143-211.eu-central-1.compute.internal";
    table.querySelector(".member small").textContent = "https://ip-10-0-143-211.eu-central-1.compute.internal:2379";
    return table.scrollWidth - table.clientWidth;
  });
  assert.equal(hidden, 0);
});

test("at 390 px, no screen cuts off text or scrolls sideways", async (context) => {
  const wide = page.viewportSize();
  context.after(() => page.setViewportSize(wide));
  await page.setViewportSize({ width: 390, height: 844 });
  const box = (selector) => page.locator(selector).boundingBox();
  const fits = async () => {
    const cut = await page.locator("html, #app :not(.map, .map *, svg, svg *)").evaluateAll((all) =>
      all.filter((each) => each.clientWidth && each.scrollWidth > each.clientWidth + 1).map((each) => each.outerHTML.slice(0, 100)));
    assert.deepEqual(cut, [], page.url());
  };
  for (const name of ["Cluster", "Space", "Load", "127.0.0.42", "Changes", "deleted 500 keys", "Keys", "Leases"]) await click(name).then(fits);
  assert.ok((await box(".side")).height + (await box(".side nav")).height < 100);
  await isAccessible();
  await view("keys", { prefix: "/registry/deployments/shop/" });
  assert.ok((await box(".place nav")).height < 60);
  await page.locator(".list a").last().click().then(settled).then(fits);
  const { y } = await box(".facts");
  assert.ok(y > 0 && y < 600, "the chosen key is in view");
  await beginEdit("long".repeat(30), JSON.stringify({ text: "long".repeat(300) })).then(fits);
  assert.equal(await page.locator("textarea:focus").count(), 1);
  await click("Cancel", "button");
});

test("markup, control characters and formulas stay text", async () => {
  const markup = "<img src=x onerror=alert(1)>";
  const key = Buffer.concat([Buffer.from(`=1+1,"${markup}\u202e\x1b/`), Buffer.from([0xff])]);
  await cluster.ctl("user", "add", markup, "--new-user-password=planted-password");
  await cluster.ctl("user", "grant-role", markup, "root");
  await (await cluster.client({ user: markup })).put(key, `<script>alert(1)</script>${markup}`);
  for (const [screen, keys] of [["keys", { key }], ["changes", { prefix: "=" }], ["load", { user: markup }], ["space", { prefix: "=" }]]) {
    await view(screen, keys);
    await shows(/=1\+1,"<img src=x onerror=alert\(1\)>\\u202e\\x1b\//);
    assert.equal(await page.locator("main :is(img, script)").count(), 0);
  }
  const [download] = await Promise.all([page.waitForEvent("download"), click("CSV", "button")]);
  assert.match(readFileSync(await download.path(), "utf8"), /\r\n"'=1\+1,""<img[^\r]*\\x1b\/","\d+",/);
  await view("keys", { key });
  await shows(/Changed by user "<img src=x onerror=alert\(1\)>" at 127/);
  await view("changes", { prefix: "=" });
  await page.locator(".revisions a").first().click();
  await shows(/Changed by user "<img src=x/);
  assert.equal(await page.locator("main img").count(), 0);
  await (await cluster.client({ user: markup, member: 1 })).put("unrecorded", "1");
  await view("keys", { key: "unrecorded" });
  await shows(/author of this change is not known.*no --audit-log is set on m2/s);
  await open(`${console.origin}/#/keys?prefix=*`);
  await shows(/No such view/);
});

test("another origin gets nothing, even with the token", async () => {
  const server = http.createServer((_, response) => response.setHeader("Content-Type", "text/html").end()).listen(0, "127.0.0.1");
  await once(server, "listening");
  const other = await browser.newPage();
  await other.goto(`http://127.0.0.1:${server.address().port}/`);
  const asked = other.evaluate(([origin, headers]) => fetch(`${origin}/api/session`, { method: "POST", headers, body: "{}" }), [console.origin, console.headers]);
  await assert.rejects(asked, /Failed to fetch/);
  await other.goto(console.origin);
  await other.getByText("This tab has no valid token").waitFor();
  await other.close();
  server.close();
});

test("the first screen names a paused member, and says when ctl has ended", async () => {
  cluster.members[1].kill("SIGSTOP");
  await click("Cluster");
  await shows(/2 of 3 voters are up.*m2: Is down/s);
  await isAccessible();
  await click("Load");
  await shows(/Without m2: it does not answer.*127\.0\.0\.42/s);
  console.child.kill("SIGINT");
  await shows(/has ended, so these figures are old.*127\.0\.0\.42/s);
  await isAccessible();
});

test("members are grouped by zone, and findings name the zones that the cluster cannot lose", async () => {
  const findings = async (cluster) => (await cluster.json("doctor")).findings.filter(({ rule }) => /^zone/.test(rule)).map(({ text }) => text).sort();
  const sites = await Cluster.of([[OURS, "--zone=east"], [OURS, "--zone=west"], [OURS, "--zone=office", "--arbiter"]]);
  assert.deepEqual(await findings(sites), []);
  sites.members[1].kill("SIGKILL");
  await open((await sites.console()).url);
  await shows(/m2.*down/s, firstRow("Zone west"));
  await shows(/m3.*arbiter/s, firstRow("Zone office"));
  await shows(/Losing the zone east now would stop the cluster/);
  await isAccessible();

  const [zone, unknown] = await findings(await Cluster.of([[OURS, "--zone=east"], [OURS, "--zone=east"], OURS]));
  assert.equal(zone, "Losing the zone east would stop the cluster: it has 2 of 3 voters");
  assert.match(unknown, /^No zone is known/);
});
