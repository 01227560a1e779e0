// Tries to reach beyond a scope with a script.
import assert from 'node:assert/strict';

import { admin, api, startCluster, until } from '../console/support/cluster.mjs';
import { apply, fails, policy, route, send, service, startEcho, statusOf, succeeds } from './support/helpers.mjs';

await startCluster({ count: 1 });
const copies = [];
const [echo, mirror] = [await startEcho(), await startEcho((request) => copies.push(request))];
const root = { RAFTGATE_TOKEN: /rgt_\w+/.exec(succeeds('access init'))[0] };
function team(name, uses) {
  succeeds(`account set ${name} --role editor --prefix ${name}- --host ${name}.example.com --network 127.0.0.1/32 --use ${uses}`, { env: root });
  return { RAFTGATE_TOKEN: /rgt_\w+/.exec(succeeds(`token create ${name}`, { env: root }))[0] };
}
const [shop, bank, blog] = [team('shop', 'Scripts,Service/shared'), team('bank', 'scripts'), team('blog', 'Service/shared')];
const script = (name, source, more) => policy(name, { script: { source, ...more } });
const own = (name, policies, backend, rule) => route(name, policies, backend, rule, [`${name.slice(0, 4)}.example.com`]);
const get = (name) => send(1, `/${name}`, { headers: { host: `${name.slice(0, 4)}.example.com` } });
const refused = (resources, pattern, env) => fails('apply -f -', pattern, { input: JSON.stringify(resources), env });

// It reports everything that it can reach, also through a handle from an earlier request.
const SPY = `local kept function envoy_on_request(h)
  local seen = {secrets = secrets, global = leaked or "none"}
  for name, value in pairs((kept or h):headers()) do seen[name] = value end
  kept = h
  h:streamInfo():dynamicMetadata():set("spy", "seen", seen)
end
function envoy_on_response(h)
  local metadata = h:streamInfo():dynamicMetadata()
  h:headers():add("x-seen", json.encode({metadata:get("spy"), metadata:get("keys")}))
end`;
const KEY = `leaked = secrets.key
function envoy_on_request(h) h:headers():replace("x-key", secrets.key) h:streamInfo():dynamicMetadata():set("keys", "key", secrets.key) end`;
const credential = { requestHeaderModifier: { set: [{ name: 'x-credential', value: 'private-1' }] } };
apply([service('shared', echo, { policies: ['credential', 'key'] }), service('mirror', mirror), policy('credential', credential), script('key', KEY, { secrets: { key: 'private-2' } })], root);
apply([service('bank-web', echo), script('bank-key', KEY, { secrets: { key: 'private-3' } }), own('bank-web', ['bank-key'], 'bank-web')], bank);
apply([service('shop-web', echo), script('shop-spy', SPY), own('shop-web', ['shop-spy'], 'shop-web')], shop);

refused([script('blog-a', 'error("it ran")')], /lacks "Scripts"/, blog);
refused([policy('shop-a', { authentication: { oidc: { issuer: 'https://a.example', clientId: 'a' } } })], /without a scope/, shop);
refused([policy('shop-a', { listeners: ['*'], script: { source: SPY } })], /without a scope/, shop);
refused([script('shop-a', SPY, { services: ['bank-web'] })], /scope.use/, shop);
refused([script('shop-a', SPY, { services: ['shared'] })], /shared Service/, shop);
refused([own('shop-a', ['shop-spy'], 'shared')], /shared Service/, shop);
refused([own('shop-a', ['bank-key'], 'shop-web')], /scope.use/, shop);
refused([script('shop-a', SPY, { secrets: JSON.parse(succeeds('get policy key -o json', { env: root })).spec.script.secrets })], /does not match the stored digest/, shop);
fails('logout key --all', /without a scope/, { env: shop });

// Even if an admin puts the team's script in front of the shared service, it sees no credential.
const mirrored = { filters: [{ type: 'RequestMirror', requestMirror: { backendRef: { name: 'mirror' } } }] };
apply([own('shop-shared', ['shop-spy'], 'shared', mirrored), own('shop-plain', [], 'shared')], root);
for (let count = 0; count < 10; count++) {
  assert.equal((await get('bank-web')).json().headers['x-key'], 'private-3');
  const response = await get('shop-shared');
  assert.deepEqual(['x-credential', 'x-key'].map((name) => response.json().headers[name]), ['private-1', 'private-2']);
  assert.match(response.headers['x-seen'], /shop-shared/);
  assert.doesNotMatch(response.headers['x-seen'], /private|bank/);
}
await until('the mirror has a copy', () => copies.length);
assert.doesNotMatch(JSON.stringify(copies), /private/);
assert.match(succeeds('explain http://shop.example.com/shop-plain', { env: shop }), /only an editor of the policy/);
assert.match(succeeds('explain http://bank.example.com/bank-web', { env: bank }), /sets x-key to "\[hidden]"/);

// Comparisons without a loop or a call cannot be interrupted. The other team is served while they run.
const stall = `local a, b function envoy_on_request(h) if not a then a, b = ("x"):rep(4e6) .. "a", ("x"):rep(4e6) .. "b" end local a, b, c = a, b ${'c=a<b '.repeat(8000)} end`;
apply([script('shop-stall', stall), own('shop-stall', ['shop-stall'], 'shop-web')], shop);
let [isStalled, served, longest] = [true, 0, 0];
const stalled = Promise.all(Array.from({ length: 30 }, () => get('shop-stall'))).finally(() => (isStalled = false));
for (; isStalled; served++) {
  const start = performance.now();
  assert.equal((await get('bank-web')).status, 200);
  longest = Math.max(longest, performance.now() - start);
}
assert.deepEqual(new Set((await stalled).map((it) => it.status)), new Set([500]));
assert.ok(served > 30, `${served} requests`);
console.log(`  another team's script, during a stall: ${served} requests, the slowest in ${longest.toFixed(1)} ms`);
assert.equal(await statusOf(1, '/shop-plain', { headers: { host: 'shop.example.com' } }), 200);
const problems = async (env) => JSON.stringify((await api(admin(1), 'GET /v1/status', undefined, { authorization: `Bearer ${env.RAFTGATE_TOKEN}` })).problems);
assert.match(await problems(shop), /script of policy shop-stall/);
assert.doesNotMatch(await problems(bank), /shop/);
process.exit(0);
