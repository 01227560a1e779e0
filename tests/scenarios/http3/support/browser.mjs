// Usage: browser.mjs transfer MEBIBYTES    downloads and uploads over HTTP/3
//        browser.mjs refused SECONDS       uploads slowly to /keys and /small, and prints the statuses
//        browser.mjs follow COUNT          loads a page in new profiles, and prints the protocols after the first response
//        browser.mjs restart 0             loads pages, from HTTP/3 onwards, until a restart's old process has ended
import assert from 'node:assert/strict';
import { execFile } from 'node:child_process';
import { X509Certificate, createHash } from 'node:crypto';
import { readFileSync } from 'node:fs';
import { createRequire } from 'node:module';
import { setTimeout } from 'node:timers/promises';
import { pathToFileURL } from 'node:url';

const { default: puppeteer } = await import(pathToFileURL(createRequire(`${process.env.TOOLS}/clients/`).resolve('puppeteer-core')));
const [command, count] = [process.argv[2], Number(process.argv[3])];
const key = new X509Certificate(readFileSync('a.pem')).publicKey.export({ type: 'spki', format: 'der' });
const browser = await puppeteer.launch({
  executablePath: '/usr/bin/chromium',
  args: [
    '--no-sandbox',
    '--no-proxy-server',
    '--host-resolver-rules=MAP a.test 127.0.1.1',
    `--ignore-certificate-errors-spki-list=${createHash('sha256').update(key).digest('base64')}`,
    // With another port, this only allows a private CA for QUIC.
    `--origin-to-force-quic-on=a.test:${['follow', 'restart'].includes(command) ? 1 : 443}`,
  ],
});

if (command === 'transfer') {
  const page = await browser.newPage();
  assert.equal(await (await page.goto('https://a.test/')).text(), '3 raftgate');
  const digest = await page.evaluate(async (mebibytes) => {
    const body = await (await fetch(`/download/${mebibytes}`)).arrayBuffer();
    return (await fetch('/upload', { method: 'POST', body })).text();
  }, count);
  console.log(digest);
} else if (command === 'refused') {
  const page = await browser.newPage();
  await page.goto('https://a.test/');
  await page.emulateNetworkConditions({ upload: 1e6, download: -1, latency: 0 });
  const upload = (path, bytes) => fetch(path, { method: 'POST', body: new Uint8Array(bytes), signal: AbortSignal.timeout(30_000) }).then(({ status }) => status);
  for (const path of ['/keys', '/small']) console.log(await page.evaluate(upload, path, count * 1e6));
} else if (command === 'restart') {
  const page = await browser.newPage();
  const load = async () => {
    const response = await page.goto('https://a.test/');
    assert.equal(response.status(), 200);
    return response.text();
  };
  const ends = () => readFileSync('node1.log', 'utf8').split('the old process has stopped').length;
  const deadline = Date.now() + 60_000;
  while ((await load()) !== '3 raftgate') assert.ok(Date.now() < deadline, 'no HTTP/3');
  const before = ends();
  execFile('raftgate', ['restart', '--unsupervised', '--config', 'node1.toml'], assert.ifError);
  while (ends() === before) assert.ok((await load()) && Date.now() < deadline, 'the old process stays');
  await load();
} else {
  const seen = new Set();
  for (let round = 0; round < count; round++) {
    const context = await browser.createBrowserContext();
    const page = await context.newPage();
    await page.goto('https://a.test/');
    // The first of these starts the handshake, while it still uses TCP.
    for (let request = 0; request < 4; request++) {
      seen.add(await page.evaluate(async () => (await fetch('/')).text()));
      await setTimeout(count > 1 ? 0 : 300);
    }
    await context.close();
  }
  console.log([...seen].sort().at(-1));
}
await browser.close();
