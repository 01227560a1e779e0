// Adds a customer, a rate limit and a health check without YAML, and then finds that customer's failure.
import assert from 'node:assert/strict';
import { execFile } from 'node:child_process';
import { promisify } from 'node:util';

import { Console, finish } from './support/browser.mjs';
import { admin, api, proxy, raftgate, request, serve, startNode, until, writeNode } from './support/cluster.mjs';

const run = (program, line) => promisify(execFile)(program, line.split(' '));
const seen = [];
const backend = await serve((incoming, response) => {
  seen.push(`${incoming.url} ${incoming.headers['x-secret']}`);
  if (incoming.url.startsWith('/broken')) incoming.socket.destroy();
  else response.end();
});
writeNode(1, { FOUNDERS: 1, LISTENER_KEYS: 'name = "plain"\n[[listener]]\nname = "secure"\naddress = "127.0.1.1:8443"\ntls = {}' });
startNode(1);
await until('the node is ready', async () => (await fetch(`${admin(1)}/readyz/control`)).ok);
const put = (path, spec) => api(admin(1), `PUT /v1/${path}?wait=live`, spec);
const get = (path) => api(admin(1), `GET /v1/${path}`);
await put('services/shop', { endpoints: [backend], healthCheck: { passive: { consecutiveErrors: 9 } }, credentials: { headers: { 'X-Secret': 'not-shown-anywhere' } } });
await put('policies/keys', { addresses: { deny: ['127.0.0.9'] }, authentication: { apiKey: {} }, access: { allow: [{ groups: ['partners'] }] } });
await put('routes/shop', { hostnames: ['shop.test'], policies: ['keys'], rules: [{ backendRefs: [{ name: 'shop' }] }] });
await run('openssl', 'req -x509 -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes -subj /CN=shop.test -addext subjectAltName=DNS:shop.test -keyout key.pem -out chain.pem');
raftgate(admin(1), 'certificate', 'set', 'shop', '--cert', 'chain.pem', '--key', 'key.pem');

const view = await Console.open(admin(1));
async function inspect(name) {
  await view.settle();
  assert.deepEqual(await view.violations(), [], name);
  if (process.env.PICTURES) await view.screenshot(`${process.env.PICTURES}/${name}.png`);
}
let { revision } = await get('status');
async function save(name) {
  await view.shows('Dry run passed');
  await inspect(name);
  await view.click('Save');
  await view.shows(`Revision ${++revision} is live`);
}

await view.go('new/consumers');
await view.fill('[name=name]', 'acme');
await view.shows('gets 403 from policy keys');
await view.click('partners');
await save('consumer');
const key = { 'x-api-key': await view.text('.new-key') };

await view.go('services/shop');
const before = await get('services/shop');
await view.click('Health check');
await view.shows('The time between checks');
await view.fill('[name=interval]', 'often');
await view.shows('Interval: ');
await view.fill('[name=interval]', '2s');
await view.fill('[name=path]', '/healthz');
await save('health-check');
const after = await get('services/shop');
delete after.spec.healthCheck.active;
assert.deepEqual(after.spec, before.spec);
await until('a check', () => seen.includes('/healthz undefined'));
assert.equal(await request(proxy(1), 'shop.test', '/a', key), 200);
assert.ok(seen.includes('/a not-shown-anywhere'));

// The second round changes the policy of the first.
for (const requests of ['50', '2']) {
  await view.go('routes/shop');
  await view.click('Rate limit');
  await view.fill('[name=requests]', requests);
  await view.fill('[name=per]', '1h');
  await view.fill('[name=by]', 'consumer');
  await save('rate-limit');
}
assert.deepEqual((await get('routes/shop')).spec.policies, ['keys', 'shop-limit']);
const id = '<img/src=x>order-17';
assert.equal(await request(proxy(1), 'shop.test', '/broken', { ...key, 'x-request-id': id }), 502);
assert.equal(await request(proxy(1), 'shop.test', '/a', key), 200);
assert.equal(await request(proxy(1), 'shop.test', '/a', key), 429);

await view.go('consumers/acme');
await view.shows('GET shop.test/broken', 'policy shop-limit: too many requests');
await inspect('failures');
await view.fill('#search', '<img');
await view.page.keyboard.press('Enter');
await view.shows(id, backend, 'closed before a response');
await inspect('request');

await view.go('live?client=127.0.0.9');
await until('a live request', async () => {
  await run('curl', '-sk --interface 127.0.0.9 --connect-to ::127.0.1.1:8443 https://shop.test/live');
  return (await view.text()).includes('/live');
});
await api(admin(1), 'DELETE /v1/routes/shop?wait=live');
await view.click('GET shop.test/live');
await view.shows('on listener secure', '127.0.0.9 is not allowed', `at revision ${revision}`);
await inspect('explain');
for (let sent = 0; sent < 7; sent++) assert.equal(await request(proxy(1), 'shop.test', '/repeated'), 404);
await until('the requests are kept', async () => (await get('requests?status=404')).items.filter(({ path }) => path === '/repeated').length === 7);
await view.go('requests');
await view.shows('Complete since', '/repeated');
const rows = await view.page.$$eval('tbody tr', (all) => all.map((row) => [...row.cells].map((cell) => cell.textContent)));
assert.deepEqual(rows.filter((cells) => cells[2].includes('/repeated')).map((cells) => cells[3]), ['7']);
await inspect('requests');
await view.look(390, 'dark');
await inspect('requests-narrow');
finish();
