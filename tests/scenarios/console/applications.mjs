// Shows sticky sessions, consistent hashing, error pages and templates on three nodes, with a browser as the client.
import assert from 'node:assert/strict';
import { createHmac } from 'node:crypto';
import { once } from 'node:events';
import http from 'node:http';

import { Console, finish } from './support/browser.mjs';
import { admin, api, proxy, raftgate, serve, startCluster, startNode, until } from './support/cluster.mjs';

// .ci/long uses 100,000.
const KEYS = Number(process.env.KEYS ?? 300);
const put = (path, spec) => api(admin(1), `PUT /v1/${path}?wait=live`, spec);
const routeTo = (path, name, more) => ({ rules: [{ matches: [{ path: { value: path } }], backendRefs: [{ name }], ...more }] });

const nodes = await startCluster();
const endpoints = [];
for (let number = 0; number < 10; number++) {
  const address = await serve(({ headers }, response) => response.writeHead(200, { 'content-type': 'text/plain' }).end(headers['x-echo'] ?? `backend ${number}`));
  endpoints.push({ address });
}

// The nodes have different addresses, but a browser must see one host.
let current = 1;
const front = await serve((request, response) => {
  const forwarded = http.request(proxy(current) + request.url, { headers: request.headers, agent: false });
  forwarded.on('response', (received) => received.pipe(response.writeHead(received.statusCode, received.headers))).end();
});
const { page } = await Console.open(`http://${front}`);
async function visit(path, id = 1) {
  current = id;
  const response = await page.goto(`http://${front}${path}`);
  return [response.status(), await page.$eval('body', (body) => body.innerText.trim())];
}

// A session holds across nodes, weights and restarts.
await put('services/v1', { endpoints: endpoints.slice(0, 5) });
await put('services/v2', { endpoints: endpoints.slice(5) });
await put('routes/app', routeTo('/app', 'v1', { sessionPersistence: {} }));
const first = await visit('/app');
async function assertSticky() {
  for (const id of [1, 2, 3, 2, 3]) assert.deepEqual(await visit('/app/page', id), first);
}
await assertSticky();
raftgate(admin(2), 'route', 'set', 'app', '--to', 'v1=0', '--to', 'v2=100', '--wait');
await assertSticky();
await Promise.all([...nodes.values()].map((node) => (node.kill('SIGKILL'), once(node, 'exit'))));
for (const id of nodes.keys()) startNode(id);
for (const id of nodes.keys()) await until(`node ${id} is ready`, async () => (await fetch(`${admin(id)}/readyz/control`)).ok && (await fetch(`${admin(id)}/readyz`)).ok);
await assertSticky();
const [cookie] = await page.cookies();
await page.setCookie({ ...cookie, value: cookie.value.replace(/.$/, (last) => (last === 'A' ? 'B' : 'A')) });
assert.match((await visit('/app'))[1], /backend [5-9]/);

// All nodes agree about each key, and only the keys of a removed endpoint move.
const agent = new http.Agent({ keepAlive: true, maxSockets: 8 });
const backendOf = (id, key) => new Promise((resolve) => http.get(`${proxy(id)}/cache?key=${key}`, { agent }, async (response) => resolve((await response.toArray()).join(''))));
async function backendsAt(id) {
  const backends = [];
  while (backends.length < KEYS) backends.push(...(await Promise.all(Array.from({ length: 100 }, (_, index) => backendOf(id, backends.length + index)))));
  return backends;
}
const loadBalancing = { policy: 'ConsistentHash', hashOn: 'query:key' };
await put('services/cache', { endpoints, loadBalancing });
await put('routes/cache', routeTo('/cache', 'cache'));
const before = await backendsAt(1);
assert.equal(new Set(before).size, 10);
for (const id of [2, 3]) assert.deepEqual(await backendsAt(id), before);
await put('services/cache', { endpoints: endpoints.slice(1), loadBalancing });
assert.ok((await backendsAt(2)).every((backend, key) => (backend === before[key]) === (before[key] !== 'backend 0')));

// A browser gets pages, and other clients get problem documents.
await put('services/internal', { endpoints: [] });
await put('routes/down', routeTo('/down', 'internal'));
await put('policies/limit', { rateLimit: { requests: 1, per: '1h' } });
await put('routes/limited', { ...routeTo('/limited', 'v1'), policies: ['limit'] });
await visit('/limited');
async function assertErrors(pattern) {
  for (const [path, expected] of Object.entries({ '/none': 404, '/down': 503, '/limited': 429 })) {
    const [status, text] = await visit(path);
    assert.equal(status, expected);
    assert.match(text, pattern);
    assert.equal((await (await fetch(proxy(1) + path)).json()).status, expected);
  }
}
await assertErrors(/failed with status \d{3}\. If you report this/);
await put('policies/pages', { listeners: ['*'], errorPages: [{ statusCodes: ['400-599'], body: '<h1>Sorry: {status}</h1>' }] });
await assertErrors(/^Sorry: \d{3}$/);

// The variables that depend on the caller. `filters.script` has the others.
const secret = 'x'.repeat(32);
const key = 'k'.repeat(32);
await put('consumers/acme', { apiKeys: [{ name: 'ci', key }] });
await put('policies/login', { authentication: { apiKey: {}, jwt: [{ issuer: 'test', audiences: ['app'], secret, algorithms: ['HS256'] }] } });
const encoded = (part) => Buffer.from(JSON.stringify(part)).toString('base64url');
const unsigned = `${encoded({ alg: 'HS256' })}.${encoded({ iss: 'test', aud: 'app', sub: 'user-1', exp: Math.floor(Date.now() / 1000) + 600, org: { id: 7 } })}`;
const token = `${unsigned}.${createHmac('sha256', secret).update(unsigned).digest('base64url')}`;
for (const [template, headers, expected] of [
  ['{consumer} t={time.unixMillis}', { 'x-api-key': key }, /^acme t=\d{13}$/],
  ['{claim:sub}/{claim:/org/id}', { authorization: `Bearer ${token}` }, /^user-1\/7$/],
]) {
  const filters = [{ type: 'RequestHeaderModifier', requestHeaderModifier: { set: [{ name: 'x-echo', template }] } }];
  await put('routes/echo', { ...routeTo('/echo', 'v1', { filters }), policies: ['login'] });
  assert.match(await (await fetch(`${proxy(3)}/echo`, { headers })).text(), expected);
}
finish();
