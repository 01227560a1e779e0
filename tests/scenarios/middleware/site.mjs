// Visits a shop and a single-page application with Chromium, both set up as the manual says.
import assert from 'node:assert/strict';
import { appendFileSync, mkdirSync, readFileSync, rmSync, utimesSync, writeFileSync } from 'node:fs';
import net from 'node:net';
import { pipeline } from 'node:stream';

import { Console, browser, finish } from '../console/support/browser.mjs';
import { admin, proxy, serve, startNode, until, writeNode } from '../console/support/cluster.mjs';
import { apply, resourcesIn, send, service, succeeds } from './support/helpers.mjs';

mkdirSync('www/shop', { recursive: true });
writeNode(1, { FOUNDERS: 1 });
appendFileSync('node1.toml', `[files]\nroots = { www = "${process.cwd()}/www" }\n[access_log]\npath = "access.log"\n`);
startNode(1);
await until('the node is ready', async () => (await fetch(`${admin(1)}/readyz/control`)).ok);

// The shop states no lifetimes, greets the user of its cookie, and has a script that sets analytics cookies.
const ANALYTICS = '<link rel=icon href=data:,><script>for (const name of ["_ga", "_ga_X1", "_fbp"]) document.cookie = `${name}=${Math.random()}; path=/`</script>';
const shop = await serve((request, response) => {
  const { pathname, searchParams } = new URL(request.url, 'http://a');
  if (pathname === '/login') return response.writeHead(303, { 'set-cookie': `session=${searchParams.get('name')}; Path=/`, location: '/' }).end();
  const user = /session=(\w+)/.exec(request.headers.cookie)?.[1] ?? 'guest';
  response.setHeader('content-type', 'text/html').setHeader('surrogate-key', `page${pathname.replaceAll('/', '-')}`).end(`${ANALYTICS}<h1>${user}</h1>`);
});
const [cached, , catalog] = resourcesIn('cache.md');
catalog.spec.hostnames = ['shop.localhost'];
apply([cached, service('catalog', shop), catalog, ...resourcesIn('files.md').filter((it) => it.name === 'site')]);
const newPage = async () => (await browser.createBrowserContext()).newPage();
// Chromium resolves such names to 127.0.0.1.
net.createServer((socket) => pipeline(socket, net.connect(8081, '127.0.1.1'), socket, () => {})).listen(80, '127.0.0.1');

const results = [];
for (let visitor = 0; visitor < 14; visitor++) {
  const page = await newPage();
  const name = visitor % 7 === 0 ? `user${visitor}` : 'guest';
  if (name !== 'guest') await page.goto(`http://shop.localhost/login?name=${name}`);
  for (const path of ['/', '/items/1', '/items/2', '/items?size=m&color=red', '/items?color=red&size=m']) {
    const response = await page.goto(`http://shop.localhost${path}${path.includes('?') ? '&' : '?'}utm_source=mail&fbclid=${visitor}`);
    assert.equal(await page.$eval('h1', (it) => it.innerText), name);
    if (name === 'guest') results.push(response.headers()['cache-status'].includes('hit'));
  }
  assert.ok((await page.browserContext().cookies()).length >= 3);
  await page.browserContext().close();
}
const hits = results.filter(Boolean).length;
console.log(`  ${hits} of ${results.length} public pages were hits`);
assert.ok(hits > 0.9 * results.length);

const statusOf = async (path) => (await send(1, path, { headers: { host: 'shop.localhost' } })).headers['cache-status'];
await Promise.all(['/', '/items/1', '/items/2'].map(statusOf));
succeeds('cache purge catalog --tag page-items-1 --tag page-items-2 --wait');
assert.deepEqual((await Promise.all(['/', '/items/1', '/items/2'].map(statusOf))).map((it) => it.includes('hit')), [true, false, false]);
await until('the access log has the results', () => ['"cache":"hit"', '"cache":"miss","cacheDetail":"cookie"'].every((it) => readFileSync('access.log', 'utf8').includes(it)));
const view = await Console.open(admin(1));
await view.go('routes/catalog');
await view.shows('Hit ratio', 'not stored cookie The request has cookies');
if (process.env.PICTURES) await view.screenshot(`${process.env.PICTURES}/cache.png`);

// A browser guesses a long lifetime for a page that has not changed for a year.
function deploy(version) {
  writeFileSync('www/shop/index.html', `<h1></h1><script src=/assets/app-${version}.js></script>`);
  rmSync('www/shop/assets', { recursive: true, force: true });
  mkdirSync('www/shop/assets');
  writeFileSync(`www/shop/assets/app-${version}.js`, `document.querySelector("h1").innerText = ${version}`);
  utimesSync('www/shop/index.html', 1e9 + version, 1e9 + version);
}
assert.match(succeeds('status'), /Service site lacks its fallback file \/index.html/);
const page = await newPage();
for (const version of [1, 2]) {
  deploy(version);
  await page.goto('about:blank');
  await page.goto(`${proxy(1)}/orders/7`);
  assert.equal(await page.$eval('h1', (it) => it.innerText), String(version));
}
assert.equal(await page.evaluate(async () => (await fetch('/assets/app-1.js')).status), 404);
finish();
