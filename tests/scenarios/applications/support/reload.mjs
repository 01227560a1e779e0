// Follows a link in application.mjs, and reloads the page. Usage: node reload.mjs URL
import assert from 'node:assert/strict';
import { createRequire } from 'node:module';

const puppeteer = createRequire(new URL('../../../../target/clients/', import.meta.url))('puppeteer-core');
const browser = await puppeteer.launch({ executablePath: '/usr/bin/chromium', args: ['--no-sandbox'] });
try {
  const page = await browser.newPage();
  await page.goto(process.argv[2]);
  await page.locator('a').click();
  await page.waitForSelector('h1');
  await page.reload();
  assert.equal(new URL(page.url()).pathname, '/orders/7');
  assert.equal(await page.locator('h1').map((it) => it.textContent).wait(), 'Order 7');
} finally {
  await browser.close();
}
