// Checks the admin's side of a login. The proxy's crate tests the checks of tokens and sessions.
import assert from 'node:assert/strict';
import { generateKeyPairSync, sign } from 'node:crypto';

import { serve, startCluster } from '../console/support/cluster.mjs';
import { apply, fails, policy, send, service, startEcho, statusOf, succeeds } from './support/helpers.mjs';

const { publicKey, privateKey } = generateKeyPairSync('rsa', { modulusLength: 2048 });
const encoded = (value) => Buffer.from(JSON.stringify(value)).toString('base64url');
let claims;
const issuer = `http://${await serve((request, response) => {
  const text = `${encoded({ alg: 'RS256' })}.${encoded(claims ?? {})}`;
  const documents = {
    '/.well-known/openid-configuration': { issuer, jwks_uri: `${issuer}/keys`, authorization_endpoint: `${issuer}/start?p=1`, token_endpoint: `${issuer}/token`, userinfo_endpoint: `${issuer}/user` },
    '/keys': { keys: [publicKey.export({ format: 'jwk' })] },
    '/token': { access_token: 'a', id_token: `${text}.${sign('sha256', Buffer.from(text), privateKey).toString('base64url')}` },
    '/user': { sub: 'ada' },
  };
  response.end(JSON.stringify(documents[request.url]));
})}`;
await startCluster({ count: 1 });
const staff = (more) => policy('staff', { authentication: { oidc: { issuer, clientId: 'wiki', claimHeaders: { 'X-User': 'email' }, ...more } } });
apply([service('wiki', await startEcho()), staff(), { kind: 'Route', name: 'wiki', spec: { policies: ['staff'], rules: [{ backendRefs: [{ name: 'wiki' }] }] } }]);

const host = 'wiki.localhost:8443';
const pairs = (response) => (response.headers['set-cookie'] ?? []).map((it) => it.split(';')[0]);
async function logIn() {
  const start = await send(1, '/', { headers: { host, accept: 'text/html' } });
  assert.equal(start.status, 302, start.headers['proxy-status']);
  const asked = new URL(start.headers.location).searchParams;
  assert.deepEqual([asked.get('p'), asked.get('redirect_uri')], ['1', `http://${host}/.raftgate/callback`]);
  claims = { iss: issuer, aud: 'wiki', sub: 'ada', email: 'ada@example.com', exp: 9999999999, nonce: asked.get('nonce') };
  return send(1, `/.raftgate/callback?code=c&state=${asked.get('state')}`, { headers: { host, cookie: pairs(start)[0] } });
}

const session = { headers: { host, cookie: pairs(await logIn()).at(-1) } };
assert.equal(await statusOf(1, '/', session), 200);
succeeds('logout staff --all --wait');
assert.equal(await statusOf(1, '/', session), 401);

apply([staff({ clientSecret: 'a secret' })]);
const stored = JSON.parse(succeeds('get policy staff -o json'));
stored.spec.authentication.oidc.issuer = 'https://other.example';
fails('apply -f -', /cannot keep the stored secret/, { input: JSON.stringify(stored) });
process.exit(0);
