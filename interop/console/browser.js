// Headless Chromium, which resolves only `rebound.test`, and so stays on loopback.

import { chromium } from "playwright-core";

export async function browse() {
  const args = ["--disable-background-networking", "--no-proxy-server", "--host-resolver-rules=MAP rebound.test 127.0.0.1, MAP * ~NOTFOUND, EXCLUDE 127.0.0.1"];
  const browser = await chromium.launch({ executablePath: process.env.CHROMIUM ?? "/usr/bin/chromium", args });
  const page = await browser.newPage({ viewport: { width: 1400, height: 900 }, reducedMotion: "reduce" });
  /** Waits until the view has been drawn, and nothing in it is loading. */
  const settled = async () => {
    await page.evaluate(() => new Promise((resolve) => requestAnimationFrame(() => requestAnimationFrame(resolve))));
    await page.locator("main:not(:has(.spinner))").waitFor();
  };
  const open = (url) => page.goto(url).then(settled);
  const click = (name, role = "link") => page.getByRole(role, { name, exact: true }).first().click().then(settled);
  return { browser, page, settled, open, click };
}
