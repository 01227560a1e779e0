// Checks the cache with concurrent callers at a real node, and in the admin API. The proxy's crate tests its rules.
import assert from 'node:assert/strict';
import { createHmac } from 'node:crypto';
import { once } from 'node:events';
import http from 'node:http';
import { setTimeout } from 'node:timers/promises';

import { admin, api, proxy, serve, startCluster, until } from '../console/support/cluster.mjs';
import { apply, fails, policy, resourcesIn, route, send, service, statusOf, succeeds } from './support/helpers.mjs';

await startCluster({ count: 1 });
// The query states the response's headers, and its `status` and `delay`.
const fetches = new Map();
const state = { streams: [] };
const origin = await serve(async (request, response) => {
  const { status = 200, delay = 0, endless, ...headers } = Object.fromEntries(new URL(request.url, 'http://a').searchParams);
  const count = (fetches.get(request.url) ?? 0) + 1;
  fetches.set(request.url, count);
  await setTimeout(Number(delay));
  if (headers.etag && request.headers['if-none-match'] === headers.etag) return response.writeHead(304, headers).end();
  response.writeHead(Number(status), headers);
  if (endless) return state.streams.push(response), response.write('first');
  response.end(JSON.stringify({ count, ...request.headers, asked: headers.who }));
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
  service: [{ externalAuth: { backendRef: { name: 'authorizer' }, http: { path: '/check', allowedHeaders: ['x-name'], allowedResponseHeaders: ['x-who'] } } }, (name) => ({ 'x-name': name })],
  script: [{ script: { source: 'function envoy_on_request(h) h:headers():add("x-computed", h:headers():get("x-name")) end' } }, (name) => ({ 'x-name': name })],
  template: [{ requestHeaderModifier: { set: [{ name: 'x-filled', template: '${header:x-name}' }] } }, (name) => ({ 'x-name': name })],
  bearer: [{ securityHeaders: {} }, (name) => ({ authorization: `Bearer ${name}` })],
  header: [{ securityHeaders: {} }, (name) => ({ 'x-session-id': name })],
  cookie: [{ securityHeaders: {} }, (name) => ({ cookie: `id=${name}` })],
};
const madeFor = (response) => names.filter((name) => new RegExp(`\\b${name}\\b`).test(response.text)).join();
const catalog = resourcesIn('cache.md').find((it) => it.kind === 'Route');
for (const rule of catalog.spec.rules) rule.bypasses = Object.keys(identities);
apply([
  catalog,
  policy('cached', { cache: { defaultTtl: '30s', staleWhileRevalidate: '10s', staleIfError: '1h' } }),
  service('catalog', origin),
  service('authorizer', authorizer),
  ...names.map((name) => ({ kind: 'Consumer', name, spec: { apiKeys: [{ name: 'a', key: name.repeat(8) }], passwords: [{ username: name, password: name.repeat(4) }] } })),
  policy('each', { cache: { defaultTtl: '1h', perCaller: true } }),
  ...Object.entries(identities).flatMap(([name, [spec]]) => [policy(name, spec), route(name, [name, 'cached'], 'catalog'), route(`${name}-each`, [name, 'each'], 'catalog')]),
  route('open', ['cached'], 'catalog'),
]);
let paths = 0;
const url = (name, query) => `/${name}/${paths++}?${new URLSearchParams(query)}`;
const get = (path, headers) => send(1, path, { headers });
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

// The same holds for any mix of the settings for keys and lifetimes. A backend that gets no identity names nobody.
const settings = [
  [{}, { defaultTtl: '1h' }, { forceTtl: '1h' }, { forceTtl: '1h' }],
  [{}, { ttlByStatus: { 200: '1h', 404: '1h' } }],
  [{}, { useCdnCacheControl: true }],
  [{}, { perCaller: true }],
  [{}, { cookies: { ignore: ['_ga*'] } }, { cookies: { ignore: ['i*'] } }, { cookies: { only: ['id'] } }, { cookies: { only: [] } }],
  [{}, { query: { ignore: ['who'], sort: true } }, { query: { only: ['cache-control', 'cdn-*', 'who'] } }],
  [{}, {}, { ignoreHeaders: ['x-filled', 'x-computed', 'x-name'] }, { ignoreHeaders: ['authorization'] }, { key: { headers: ['x-filled', 'x-session-id'], cookies: ['id'] } }, { key: { cookies: ['_ga'] } }],
];
const mixes = Array.from({ length: 120 }, (_, index) => ({ name: `mix${index}`, identity: pick(Object.keys(identities)), cache: Object.assign({}, ...settings.map(pick)) }));
apply(mixes.flatMap(({ name, identity, cache }) => [policy(name, { cache }), route(name, [identity, name], 'catalog')]));
let hits = 0;
for (const { name, identity, cache } of [...mixes, ...mixes, ...mixes]) {
  const [control, forCdns] = [pick(directives), pick(['', '', 'max-age=600', 'private'])];
  const path = url(name, { 'cache-control': control, 'cdn-cache-control': forCdns, status: pick([200, 200, 404]) });
  const suffix = pick([() => '', (caller) => `&who=${caller}`]);
  const isShared = /^(public|s-maxage)/.test(control);
  for (const caller of [...names, ...names]) {
    const own = identities[identity][1](caller);
    const response = await get(path + suffix(caller), { ...own, ...pick([{}, { cookie: `_ga=${caller}; ${own.cookie ?? ''}` }]) });
    hits += /hit/.test(response.headers['cache-status']);
    assert.ok(isShared || [caller, ''].includes(madeFor(response)), `${path} with ${identity} and ${JSON.stringify(cache)} for ${caller}: ${response.text}`);
  }
}
assert.ok(hits > 100);

// An endless body streams, and delays no other client for long.
const endless = url('open', { ...fresh, endless: 1 });
const firstPart = async () => String((await once((await once(http.get(proxy(1) + endless), 'response'))[0], 'data'))[0]);
assert.deepEqual([await firstPart(), await firstPart()], ['first', 'first']);
for (const stream of state.streams) stream.end();

await get(many, { 'if-match': '*' });
const { requests } = await api(admin(1), 'GET /v1/routes/open/cache');
assert.deepEqual([requests.bypass, requests.hit > 0, requests.miss > 0], [1, true, true]);
assert.match((await send(admin(1), '/metrics')).text, new RegExp(`raftgate_cache_requests_total{result="hit",route="open"} ${requests.hit}\n`));
assert.match(succeeds('explain http://a/open -X POST'), /neither GET nor HEAD/);
assert.match(succeeds(`explain http://a/key -H x-api-key:${'ada'.repeat(8)}`), /authenticated/);
assert.match(succeeds('explain http://a/open -H x-tenant-id:1'), /x-tenant-id may be a credential/);
fails('apply -f -', /maxObjectSize.*64MiB/, { input: JSON.stringify(policy('p', { cache: { maxObjectSize: '1GiB' } })) });
process.exit(0);
