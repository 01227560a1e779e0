// Runs the manual's recipes, and scripts that change, fail and loop. ROUNDS sets the number of changes under load.
import assert from 'node:assert/strict';
import { createHmac } from 'node:crypto';
import { readFileSync, writeFileSync } from 'node:fs';
import { gunzipSync } from 'node:zlib';

import { admin, api, serve, startCluster } from '../console/support/cluster.mjs';
import { apply, fails, policy, resourcesIn, route, send, service, startEcho, statusOf, succeeds } from './support/helpers.mjs';

await startCluster();
const echo = await startEcho();
const others = await serve((request, response) => {
  if (request.url.startsWith('/hide-cost')) return response.setHeader('content-type', 'application/json').setHeader('etag', '"a"').end(JSON.stringify({ cost: 3, name: 'n'.repeat(request.url.split('?')[1]) }));
  response.writeHead(request.url.includes('bad') ? 403 : request.url === '/tenants/none' ? 404 : 200).end('{"id": 7}');
});
const recipes = resourcesIn('script-recipes.md');
const env = { HOOK_KEY: 'a key for hooks' };
assert.equal(succeeds('script test -', { input: JSON.stringify(recipes), env }).match(/^ok /gm).length, 11);
const routes = recipes.map(({ name }) => route(name, [name, 'gzip'], name === 'hide-cost' ? 'tenants' : 'echo'));
apply([service('echo', echo), service('tenants', others), service('firewall', others), policy('gzip', { compression: {} }), ...recipes, ...routes], env);

const body = 'ä\0'.repeat(30000);
const signed = { 'x-hub-signature-256': `sha256=${createHmac('sha256', env.HOOK_KEY).update(body).digest('hex')}` };
for (const [path, options, status] of [
  ['/tickets', { method: 'DELETE' }, 403],
  ['/tickets', { method: 'DELETE', headers: { 'x-ticket': '1' } }, 200],
  ['/tickets', { method: 'DELETE', headers: { 'x-ticket': '1', connection: 'x-ticket' } }, 403],
  ['/signed-hooks', { body: 'other', headers: signed }, 401],
  ['/signed-hooks', { body: 'x'.repeat(300000), headers: signed }, 413],
  ['/tenant', { headers: { host: 'none.example.com' } }, 404],
  ['/hide-cost?300000', {}, 502],
  ['/hide-cost?1', { method: 'HEAD' }, 200],
  ['/firewall?bad', { body: 'a' }, 403],
  ['/firewall', { body: 'a' }, 200],
]) {
  assert.equal(await statusOf(2, path, options), status, `${path} ${JSON.stringify(options).slice(0, 200)}`);
}
for (const framing of [{}, { 'transfer-encoding': 'chunked' }, { expect: '100-continue' }]) {
  assert.equal((await send(2, '/signed-hooks', { body, headers: { ...signed, ...framing } })).json().body, body);
}
const tenant = (await send(2, '/tenant', { headers: { host: 'acme.example.com', 'x-tenant': '1', x_tenant: '1', connection: 'x-tenant' } })).json().headers;
assert.deepEqual([tenant['x-tenant'], tenant.x_tenant], ['7', undefined]);
const product = await send(2, '/hide-cost?60000', { headers: { 'accept-encoding': 'gzip' } });
assert.deepEqual([JSON.parse(gunzipSync(product.bytes)), product.headers.etag], [{ name: 'n'.repeat(60000) }, undefined]);
assert.match(succeeds('explain http://a/tickets -X DELETE'), /script.*refuses: responds with 403/);
assert.match(succeeds('explain http://a/tenant'), /calls tenants with GET \/tenants\/a/);

const script = (name, statements, more) => policy(name, { script: { source: `function envoy_on_request(h)\n${statements}\nend`, ...more } });
fails('apply -f -', /source.*line 2: /, { input: JSON.stringify(script('bad', 'if then')) });
fails('apply -f -', /examples.*line 2: no/, { input: JSON.stringify(script('bad', 'error("no")', { examples: [{}] })) });
writeFileSync('rule.lua', '\ufefffunction envoy_on_request(h)\r\n  h:respond({[":status"] = "418"}, "tea")\r\nend\r\n');
writeFileSync('rule.json', JSON.stringify([policy('file', { script: { source: { fromFile: 'rule.lua' }, examples: [{ status: 418 }] } }), route('file', ['file'])]));
succeeds('apply --strict --wait -f rule.json');
assert.equal((await send(3, '/file')).text, 'tea');

// A script is a guard.
apply([{ kind: 'Route', name: 'all', spec: { rules: [{ backendRefs: [{ name: 'echo' }] }] } }]);
assert.equal(await statusOf(1, '/TICKETS', { method: 'DELETE' }), 400);

// The script's two functions and the route's filter must have the same version in each response.
const version = (number) => [
  policy('pair', { script: { source: `function envoy_on_request(h) h:headers():add("x-script", ${number}) end function envoy_on_response(h) h:headers():add("x-script", ${number}) end` } }),
  route('pair', ['pair'], 'echo', { filters: [{ type: 'RequestHeaderModifier', requestHeaderModifier: { set: [{ name: 'x-route', value: `${number}` }] } }] }),
];
async function served(node) {
  const response = await send(node, '/pair');
  const { headers } = response.json();
  assert.deepEqual([headers['x-script'], response.headers['x-script']], Array(2).fill(headers['x-route']));
  return Number(headers['x-route']);
}
apply(version(0));
const rounds = Number(process.env.ROUNDS ?? 100);
async function reach(node) {
  while ((await served(node)) < rounds);
}
const load = [1, 2, 3, 1, 2, 3].map((node) => reach(node));
let last;
for (let number = 1; number <= rounds; number++) {
  last = await api(admin(1 + (number % 3)), 'POST /v1/transactions', { operations: version(number).map((it) => ({ op: 'put', ...it })) });
}
await Promise.all(load);
succeeds(`undo ${last.revision} --yes --wait`);
assert.equal(await served(2), rounds - 1);

const faults = {
  loop: 'while true do pcall(function() while true do end end) end',
  recursion: 'local function f() return 1 + f() end f()',
  pattern: 'string.find(("a"):rep(40), ("a*"):rep(20) .. "b")',
  string: 'local s = "x" while true do s ..= s end',
  retained: 'end local kept = {} function envoy_on_request(h) while true do table.insert(kept, ("x"):rep(1e6 + #kept)) end',
  unlisted: 'h:httpCall("tenants", {[":method"] = "GET", [":path"] = "/"})',
};
apply(Object.entries(faults).flatMap(([name, statements]) => [script(name, statements), route(name, [name], 'echo')]));
let isFailing = true;
const failing = Object.keys(faults).flatMap((name) => [name, name]).map(async (name) => {
  do assert.equal(await statusOf(1, `/${name}`), 500, name);
  while (isFailing);
});
const times = [];
for (let count = 0; count < 500; count++) {
  const start = performance.now();
  assert.equal(await statusOf(1, '/tickets'), 200);
  times.push(performance.now() - start);
}
isFailing = false;
await Promise.all(failing);
console.log(`  p99 of another route, next to failing scripts: ${times.sort((a, b) => a - b)[494].toFixed(1)} ms`);
assert.match(readFileSync('node1.log', 'utf8'), /a script failed.*loop.*line 2: it needs more than 10 ms/);
const { problems } = await api(admin(2), 'GET /v1/status');
assert.match(JSON.stringify(problems.filter((it) => it.name === 'RaftgateScriptFailing')), /policy loop.*?line 2/);
process.exit(0);
