// Checks what the cache stores, for whom, and for how long.
import assert from 'node:assert/strict';
import { createHmac } from 'node:crypto';
import { once } from 'node:events';
import http from 'node:http';
import { setTimeout } from 'node:timers/promises';
import { gunzipSync, gzipSync } from 'node:zlib';

import { admin, api, proxy, serve, startCluster, until } from '../../console/cluster.mjs';
import { apply, fails, policy, resourcesIn, route, send, service, statusOf, succeeds } from '../helpers.mjs';

await startCluster({ count: 1 });
// The query states the response's headers, and its `status`, `delay` and `size`.
const fetches = new Map();
const state = { isDown: false, streams: [] };
const origin = await serve(async (request, response) => {
  const { status = 200, delay = 0, size, endless, negotiates, ...headers } = Object.fromEntries(new URL(request.url, 'http://a').searchParams);
  const count = (fetches.get(request.url) ?? 0) + 1;
  fetches.set(request.url, count);
  await setTimeout(Number(delay));
  if (state.isDown) return response.writeHead(503).end();
  if (headers.etag && request.headers['if-none-match'] === headers.etag) return response.writeHead(304, headers).end();
  if (negotiates && request.headers['accept-encoding']) headers['content-encoding'] = 'gzip';
  response.writeHead(Number(status), headers);
  if (endless) return state.streams.push(response), response.write('first');
  const body = size ? 'x'.repeat(size) : JSON.stringify({ count, ...request.headers });
  response.end(headers['content-encoding'] ? gzipSync(body) : body);
});
const authorizer = await serve((request, response) => response.writeHead(200, { 'x-who': request.headers['x-name'] }).end());
const names = ['ada', 'bob', 'eve'];
const secret = 's'.repeat(32);
const encoded = (value) => Buffer.from(JSON.stringify(value)).toString('base64url');
const signed = (text) => `${text}.${createHmac('sha256', secret).update(text).digest('base64url')}`;
const token = (sub) => signed(`${encoded({ alg: 'HS256' })}.${encoded({ iss: 'login', aud: 'a', sub, exp: 9999999999 })}`);
const keyOf = (name) => ({ 'x-api-key': name.repeat(8) });
// For each way to identify a caller: the policy, and the client's headers.
const identities = {
  key: [{ authentication: { apiKey: {} } }, keyOf],
  basic: [{ authentication: { basic: {} } }, (name) => ({ authorization: `Basic ${btoa(`${name}:${name.repeat(4)}`)}` })],
  jwt: [{ authentication: { jwt: [{ issuer: 'login', audiences: ['a'], secret, claimHeaders: { 'X-Who': 'sub' } }] } }, (name) => ({ authorization: `Bearer ${token(name)}` })],
  service: [{ externalAuth: { backendRef: { name: 'authorizer' }, http: { allowedHeaders: ['x-name'], allowedResponseHeaders: ['x-who'] } } }, (name) => ({ 'x-name': name })],
  script: [{ script: { source: 'function envoy_on_request(h) h:headers():add("x-computed", h:headers():get("x-name")) end' } }, (name) => ({ 'x-name': name })],
  template: [{ requestHeaderModifier: { set: [{ name: 'x-filled', template: '${header:x-name}' }] } }, (name) => ({ 'x-name': name })],
  bearer: [{ securityHeaders: {} }, (name) => ({ authorization: `Bearer ${name}` })],
  header: [{ securityHeaders: {} }, (name) => ({ 'x-session-id': name })],
  cookie: [{ securityHeaders: {} }, (name) => ({ cookie: `id=${name}` })],
};
const madeFor = (response) => names.filter((name) => new RegExp(`\\b${name}\\b`).test(response.text)).join();
apply([
  ...resourcesIn('cache.md'),
  service('catalog', origin),
  service('authorizer', authorizer),
  ...names.map((name) => ({ kind: 'Consumer', name, spec: { apiKeys: [{ name: 'a', key: name.repeat(8) }], passwords: [{ username: name, password: name.repeat(4) }] } })),
  policy('plain', { cache: {} }),
  policy('each', { cache: { defaultTtl: '1h', perCaller: true } }),
  policy('gzip', { compression: {} }),
  ...Object.entries(identities).flatMap(([name, [spec]]) => [policy(name, spec), route(name, [name, 'cached'], 'catalog'), route(`${name}-each`, [name, 'each'], 'catalog')]),
  route('open', ['cached', 'gzip'], 'catalog'),
  route('plain', ['plain'], 'catalog'),
]);
let paths = 0;
const url = (name, query) => `/${name}/${paths++}?${new URLSearchParams(query)}`;
const get = (path, headers, more) => send(1, path, { headers, ...more });
const statusAt = async (...words) => (await get(...words)).headers['cache-status'].replace('raftgate; ', '').replace(/; ttl.*/, '');
const fresh = { 'cache-control': 'max-age=600' };

// Concurrent misses share one fetch, also if its client leaves.
const many = url('open', { ...fresh, delay: 1500 });
assert.ok((await Promise.all(Array.from({ length: 1000 }, () => get(many)))).every((it) => it.json().count === 1));
assert.equal(fetches.get(many), 1);
const left = url('open', { ...fresh, delay: 300 });
const leaving = http.get(proxy(1) + left).on('error', () => {});
await until('the fetch has begun', () => fetches.get(left));
const waiting = Promise.all([get(left), get(left), get(left)]);
leaving.destroy();
assert.equal(new Set((await waiting).map((it) => it.text)).size, 1);

for (const [name, [, headersOf]] of Object.entries(identities)) {
  for (const control of ['private, max-age=600', 'max-age=600', 'must-revalidate, max-age=600', '']) {
    for (const suffix of ['', '-each']) {
      const path = url(name + suffix, { 'cache-control': control, delay: 10 });
      const check = async (caller) => assert.equal(madeFor(await get(path, headersOf(caller))), caller, path);
      for (let round = 0; round < 2; round++) await Promise.all([...names, ...names].map(check));
      assert.equal(fetches.get(path), suffix && (control || name !== 'cookie') ? 3 : 12, path);
    }
  }
  const shared = url(name, { 'cache-control': 'public, max-age=600' });
  for (const caller of names) assert.equal(madeFor(await get(shared, headersOf(caller))), 'ada');
  if (name === 'key') assert.equal(await statusOf(1, shared), 401);
}

// Random headers never give one caller's body to another, unless they mark it as shared.
let seed = 67;
const pick = (list) => list[(seed = (seed * 48271) % 2147483647) % list.length];
const directives = ['', '', 'max-age=600', 'max-age=600', 'max-age=0', 'private', 'public', 's-maxage=600', 'no-cache', 'no-store', 'stale-while-revalidate=600', 'x="public"', 'PRIVATE="a"'];
let reused = 0;
for (let round = 0; round < 300; round++) {
  const name = pick(Object.keys(identities));
  const chosen = [pick(directives), pick(directives), pick(directives)];
  const others = [{}, {}, { etag: '"a"' }, { vary: 'accept' }, { expires: 'Fri, 01 Jan 2100 00:00:00 GMT' }, { 'set-cookie': 'a=b' }, { age: '5' }, { status: 404 }];
  const query = { 'cache-control': chosen.join(', '), delay: pick([0, 5]), ...pick(others), ...pick(others) };
  const isShared = chosen.some((it) => /^(public|s-maxage)/.test(it)) && !chosen.some((it) => /^(private|no-store)/i.test(it)) && !query['set-cookie'];
  const path = url(name + pick(['', '-each']), query);
  const check = async (caller) => {
    const response = await get(path, { ...identities[name][1](caller), accept: pick(['a/a', 'a/b']) });
    reused += madeFor(response) !== caller;
    assert.ok(isShared || madeFor(response) === caller, `${path} for ${caller}: ${response.text}`);
  };
  for (let step = 0; step < 2; step++) await Promise.all([pick(names), pick(names), pick(names)].map(check));
}
assert.ok(reused > 0);

// A header that steers the backend poisons nothing.
for (const name of ['x-forwarded-host', 'x-forwarded-scheme', 'x-forwarded-prefix', 'x-original-url', 'x-http-method-override', 'x-host', 'x-script-name', 'x_lang', 'front-end-https', 'forwarded', 'host']) {
  const path = url('open', fresh);
  await get(path, { [name]: name === 'forwarded' ? 'host=evil' : 'evil' });
  assert.doesNotMatch((await get(path)).text, /evil/, name);
}

for (const [name, query, headers, first, second] of [
  ['open', {}, {}, 'fwd=uri-miss; stored', 'hit'],
  ['plain', {}, {}, 'fwd=uri-miss; detail=no-lifetime'],
  ['open', {}, { cookie: 'a=b' }, 'fwd=uri-miss; detail=no-lifetime'],
  ['open', { status: 500 }, {}, 'fwd=uri-miss; detail=no-lifetime'],
  ['open', { ...fresh, 'set-cookie': 'a=b' }, {}, 'fwd=uri-miss; detail=set-cookie'],
  ['open', { 'cache-control': 'no-cache', etag: '"a"' }, {}, 'fwd=uri-miss; stored', 'fwd=stale; fwd-status=304'],
  ['open', fresh, { 'cache-control': 'no-cache' }, 'fwd=uri-miss; stored', 'hit'],
  ['open', { ...fresh, size: 2000000, 'content-length': 2000000 }, {}, 'fwd=uri-miss; detail=size'],
  ['open', { ...fresh, size: 2000000 }, {}, 'fwd=uri-miss; stored'],
  ['open', { ...fresh, vary: 'x-a', connection: 'vary' }, {}, 'fwd=uri-miss; detail=private'],
  ['open', fresh, { 'if-match': '*' }, 'fwd=bypass'],
]) {
  const path = url(name, query);
  assert.deepEqual([await statusAt(path, headers), await statusAt(path, headers)], [first, second ?? first], path);
  if (query.size) assert.equal((await get(path)).bytes.length, query.size);
}

const page = url('open', { ...fresh, etag: '"a"', size: 5000, 'content-type': 'text/html', 'cache-tag': 'page' });
assert.equal((await get(page, {}, { method: 'HEAD' })).status, 200);
assert.equal(gunzipSync((await get(page, { 'accept-encoding': 'gzip' })).bytes).length, 5000);
for (const [headers, method, status, length] of [[{}, 'GET', 200, 5000], [{}, 'HEAD', 200, 0], [{ 'if-none-match': 'W/"a"' }, 'GET', 304, 0], [{ range: 'bytes=1-10' }, 'GET', 206, 10]]) {
  const response = await get(page, headers, { method });
  assert.deepEqual([response.status, response.bytes.length, response.headers['cache-tag'], fetches.get(page)], [status, length, undefined, 2]);
}
assert.equal(await statusAt(page, { 'content-length': 1 }, { method: 'GET', body: 'x' }), 'fwd=bypass');
assert.deepEqual([await statusAt(page, {}, { body: 'x' }), await statusAt(page)], ['fwd=method', 'fwd=uri-miss; stored']);
const packed = url('plain', { ...fresh, 'content-encoding': 'gzip' });
assert.deepEqual([await statusAt(packed, { 'accept-encoding': 'gzip' }), await statusAt(packed)], ['fwd=uri-miss; stored', 'fwd=vary-miss; stored']);
// The compressed and the plain variant do not replace each other.
const negotiated = url('plain', { ...fresh, vary: 'Accept-Encoding', negotiates: 1 });
for (const expected of [['fwd=uri-miss; stored', 'fwd=vary-miss; stored'], ['hit', 'hit']]) {
  assert.deepEqual([await statusAt(negotiated, { 'accept-encoding': 'gzip' }), await statusAt(negotiated)], expected);
}

// An endless body streams, and delays no other client for long.
const endless = url('open', { ...fresh, endless: 1 });
const firstPart = async () => String((await once((await once(http.get(proxy(1) + endless), 'response'))[0], 'data'))[0]);
assert.deepEqual([await firstPart(), await firstPart()], ['first', 'first']);
for (const stream of state.streams) stream.end();

// Stale copies.
const [renewed, lenient, strict] = ['max-age=1', 'max-age=1, stale-while-revalidate=0', 'max-age=1, must-revalidate'].map((it) => url('open', { 'cache-control': it }));
for (const path of [renewed, lenient, strict]) await get(path);
await setTimeout(1100);
assert.equal((await get(renewed)).json().count, 1);
await until('the copy is renewed', async () => (await get(renewed)).json().count === 2);
await get(lenient, { cookie: 'a=b' });
for (const outage of [() => (state.isDown = true), () => apply([service('catalog', '127.0.0.1:1')])]) {
  outage();
  assert.deepEqual([await statusOf(1, lenient), (await statusOf(1, strict)) > 500], [200, true]);
  assert.match(await statusAt(lenient), /^fwd=stale; fwd-status=50/);
}
succeeds('cache purge open --wait');
assert.ok((await statusOf(1, lenient)) > 500);

const { requests } = await api(admin(1), 'GET /v1/routes/open/cache');
assert.deepEqual(Object.keys(requests).sort(), ['bypass', 'hit', 'miss', 'revalidated', 'stale']);
assert.match((await send(admin(1), '/metrics')).text, new RegExp(`raftgate_cache_requests_total{result="hit",route="open"} ${requests.hit}\n`));
assert.match(succeeds('explain http://a/open -X POST'), /neither GET nor HEAD/);
assert.match(succeeds(`explain http://a/key -H x-api-key:${'ada'.repeat(8)}`), /authenticated/);
assert.match(succeeds('explain http://a/open -H x-tenant-id:1'), /x-tenant-id may be a credential/);
fails('apply -f -', /maxObjectSize.*64MiB/, { input: JSON.stringify(policy('p', { cache: { maxObjectSize: '1GiB' } })) });
process.exit(0);
