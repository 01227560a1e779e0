// Logs in at a provider whose responses the test can make wrong.
import assert from 'node:assert/strict';
import { generateKeyPairSync, sign } from 'node:crypto';

import { serve, startCluster } from '../../console/cluster.mjs';
import { apply, fails, policy, route, send, service, startEcho, statusOf, succeeds } from '../helpers.mjs';

const { publicKey, privateKey } = generateKeyPairSync('rsa', { modulusLength: 2048 });
const encoded = (value) => Buffer.from(JSON.stringify(value)).toString('base64url');
let claims;
let userinfo;
const issuer = `http://${await serve((request, response) => {
  const text = `${encoded({ alg: 'RS256' })}.${encoded(claims ?? {})}`;
  const documents = {
    '/.well-known/openid-configuration': { issuer, jwks_uri: `${issuer}/keys`, authorization_endpoint: `${issuer}/start?p=1`, token_endpoint: `${issuer}/token`, userinfo_endpoint: `${issuer}/user` },
    '/keys': { keys: [publicKey.export({ format: 'jwk' })] },
    '/token': { access_token: 'a', id_token: `${text}.${sign('sha256', Buffer.from(text), privateKey).toString('base64url')}` },
    '/user': userinfo,
  };
  response.end(JSON.stringify(documents[request.url]));
})}`;
await startCluster({ count: 1 });
const staff = (more) => policy('staff', { authentication: { oidc: { issuer, clientId: 'wiki', claimHeaders: { 'X-User': 'email' }, ...more } } });
apply([service('wiki', await startEcho()), staff(), { kind: 'Route', name: 'wiki', spec: { policies: ['staff'], rules: [{ backendRefs: [{ name: 'wiki' }] }] } }, route('open', [], 'wiki')]);

const host = 'wiki.localhost:8443';
const pairs = (response) => (response.headers['set-cookie'] ?? []).map((it) => it.split(';')[0]);
const begin = (path, cookie = '') => send(1, path, { headers: { host, accept: 'text/html', cookie } });
async function logIn({ path = '/', query = (state) => `code=c&state=${state}`, returnHost = host, user = {}, ...changes } = {}) {
  const start = await begin(path);
  assert.equal(start.status, 302, start.headers['proxy-status']);
  const asked = new URL(start.headers.location).searchParams;
  assert.deepEqual([asked.get('p'), asked.get('redirect_uri')], ['1', `http://${host}/.raftgate/callback`]);
  claims = { iss: issuer, aud: 'wiki', sub: 'ada', email: 'ada@example.com', exp: 9999999999, nonce: asked.get('nonce'), ...changes };
  userinfo = { sub: 'ada', ...user };
  return send(1, `/.raftgate/callback?${query(asked.get('state'))}`, { headers: { host: returnHost, cookie: pairs(start)[0] } });
}

const groups = Array.from({ length: 300 }, (_, index) => `department-${index}`);
for (const [changes, status, cause] of [
  [{ query: () => 'code=c&state=other' }, 400, /has ended or expired/],
  [{ query: () => '' }, 400, /has ended or expired/],
  [{ returnHost: 'other.localhost' }, 400, /has ended or expired/],
  [{ query: (state) => `code=c&state=${state}&iss=https://other.example` }, 403, /another issuer/],
  [{ query: (state) => `error=access_denied&state=${state}` }, 403, /access_denied/],
  [{ query: (state) => `error=call+555&state=${state}` }, 403, /unknown error/],
  [{ nonce: 'other' }, 403, /nonce/],
  [{ nonce: undefined }, 403, /nonce/],
  [{ iss: 'https://other.example' }, 403, /another issuer/],
  [{ aud: 'other' }, 403, /another audience/],
  [{ aud: ['wiki', 'other'], azp: 'other' }, 403, /another client/],
  [{ exp: 1 }, 403, /expired/],
  [{ user: { sub: 'eve' } }, 403, /another user/],
  [{ email_verified: false }, 403, /allowUnverifiedEmail/],
  [{ email: undefined, email_verified: true, user: { email: 'boss@example.com', email_verified: false } }, 403, /allowUnverifiedEmail/],
  [{ groups }, 403, /exceed a cookie/],
]) {
  const response = await logIn(changes);
  assert.deepEqual([response.status, pairs(response)], [status, []], response.text);
  assert.match(response.text, cause);
}
for (const path of ['//other.example/a', `/a?${'b'.repeat(3000)}`]) {
  assert.equal(new URL((await logIn({ path })).headers.location).host, host);
}
for (const [target, status] of [['/bye', 303], ['//other.example', 400], ['/%5Cother.example', 400], ['/%09/other.example', 400], ['https://other.example', 400]]) {
  assert.equal(await statusOf(1, `/.raftgate/logout?rd=${target}`, { headers: { host } }), status, target);
}

const cookie = pairs(await logIn()).at(-1);
const changed = cookie.slice(0, -9) + (cookie.at(-9) === 'A' ? 'B' : 'A') + cookie.slice(-8);
for (const [method, headers, status] of [
  ['GET', {}, 200],
  ['GET', { cookie: changed }, 401],
  ['GET', { host: 'other.localhost' }, 401],
  ['GET', { cookie: '', accept: 'text/html', 'sec-fetch-mode': 'cors' }, 401],
  ['GET', { cookie: '', accept: 'text/html', host: 'wiki.example.com' }, 500],
  ['GET', { 'sec-fetch-site': 'cross-site' }, 200],
  ['GET', { origin: 'http://other.localhost', 'sec-websocket-version': '13', 'sec-websocket-key': 'AAAAAAAAAAAAAAAAAAAAAA==', connection: 'upgrade', upgrade: 'websocket' }, 403],
  ['POST', { origin: `http://${host}` }, 200],
  ['POST', { origin: 'null' }, 403],
  ['POST', { 'sec-fetch-site': 'same-site' }, 403],
]) {
  assert.equal(await statusOf(1, '/', { method, headers: { host, cookie, ...headers } }), status, `${method} ${JSON.stringify(headers)}`);
}
const open = (await send(1, '/open', { headers: { host, cookie: `a=1; ${cookie}; b=2`, 'x-user': 'root', x_user: 'root' } })).json().headers;
assert.deepEqual([open.cookie, open['x-user'], open.x_user], ['a=1; b=2', undefined, undefined]);

let jar = [];
for (let count = 0; count < 30; count++) {
  const set = pairs(await begin('/', jar.join('; ')));
  jar = [...jar.filter((old) => !set.includes(old.replace(/=.*/, '='))), set.at(-1)];
}
assert.equal(jar.length, 16);

apply([staff({ groups: ['department-7'] })]);
assert.equal(await statusOf(1, '/', { headers: { host, cookie } }), 401);
const small = { headers: { host, cookie: pairs(await logIn({ groups })).at(-1) } };
assert.equal((await send(1, '/', small)).json().headers['x-consumer-groups'], 'department-7');
succeeds('logout staff --all --wait');
assert.equal(await statusOf(1, '/', small), 401);

apply([staff({ clientSecret: 'a secret' })]);
const stored = JSON.parse(succeeds('get policy staff -o json'));
stored.spec.authentication.oidc.issuer = 'https://other.example';
fails('apply -f -', /cannot keep the stored secret/, { input: JSON.stringify(stored) });
process.exit(0);
