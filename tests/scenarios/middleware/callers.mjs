// Routing by model with OpenAI's SDK, consumers' tokens, and opaque tokens from oidc-provider. With PROVIDER=keycloak,
// the provider is Keycloak.
import assert from 'node:assert/strict';
import { createHmac, generateKeyPairSync, randomBytes, sign } from 'node:crypto';
import { once } from 'node:events';
import http from 'node:http';

import { admin, proxy, startNode, until, writeNode } from '../console/support/cluster.mjs';
import { apply, command, fails, policy, route, send, service, startEcho, statusOf, succeeds } from './support/helpers.mjs';
import { clients, startModel } from './support/models.mjs';
import { startMachineProvider } from './support/providers.mjs';

writeNode(1, { FOUNDERS: 1 });
startNode(1);
await until('the node is ready', async () => (await fetch(`${admin(1)}/readyz/control`)).ok);

const [large, small] = [{}, {}];
const byModel = { matches: [{ path: { value: '/v1' }, body: [{ field: 'model', value: 'large' }] }] };
apply([service('large', await startModel(large)), service('small', await startModel(small)), route('large', [], 'large', byModel), route('v1', [], 'small')]);
const { openai } = clients(proxy(1), 'any');
const photo = { type: 'image_url', image_url: { url: `data:image/jpeg;base64,${randomBytes(3_000_000).toString('base64')}` } };
for (const [model, state] of Object.entries({ large, small })) {
  // The SDK keeps this order, so the field follows the photo.
  const body = { messages: [{ role: 'user', content: [photo] }], model };
  await Promise.all([1, 2, 3, 4, 5, 6, 7, 8].map(() => openai.chat.completions.create(body, { maxRetries: 0 })));
  assert.deepEqual(state.body, body);
  await openai.chat.completions.stream({ ...body, messages: [] }).finalChatCompletion();
  assert.equal(state.body.stream, true);
}
// Stalled uploads use up their address's share, but not that of another address.
const stalled = [1, 2, 3].map(() => http.request(`${proxy(1)}/v1`, { method: 'POST' }).on('error', () => {}));
const first = Promise.any(stalled.map((upload) => once(upload, 'response')));
for (const upload of stalled) upload.write(Buffer.alloc(25 << 20, ' '));
assert.equal((await first)[0].statusCode, 503);
const neighbour = { localAddress: '127.0.0.9', body: JSON.stringify({ model: 'large', text: 'a'.repeat(30 << 20) }) };
assert.equal(await statusOf(1, '/v1/chat/completions', neighbour), 200);
stalled.forEach((upload) => upload.destroy());
assert.match(succeeds('explain a.test/v1/chat -d {"model":"large"}'), /service large|large\s/);
assert.match(succeeds('explain a.test/v1/chat -d {"model":"other"}'), /requires the body's field \/model: large/);
assert.match(command('explain a.test/v1/chat -d {"Model":"large"}').text, /400/);
await send(1, '/v1/chat/completions', { body: '{"model":"private-value","model":"b"}' });
assert.doesNotMatch(succeeds('requests -o json'), /private-value|raftgate-match/);

const encoded = (part) => Buffer.from(JSON.stringify(part)).toString('base64url');
function token(alg, iss, signature) {
  const message = `${encoded({ alg, typ: 'JWT' })}.${encoded({ iss })}`;
  return `${message}.${signature(Buffer.from(message)).toString('base64url')}`;
}
const bearer = (text) => ({ headers: { authorization: `Bearer ${text}` } });
const hmac = (secret) => (message) => createHmac('sha256', secret).update(message).digest();
const secret = randomBytes(16).toString('hex');
const pairs = { RS256: generateKeyPairSync('rsa', { modulusLength: 2048 }), ES256: generateKeyPairSync('ec', { namedCurve: 'P-256' }), EdDSA: generateKeyPairSync('ed25519') };
const pem = (name) => pairs[name].publicKey.export({ type: 'spki', format: 'pem' });
const consumer = (spec) => ({ kind: 'Consumer', name: 'acme', spec });
const signingKeys = [{ issuer: 'shared', secret }, ...Object.keys(pairs).map((issuer) => ({ issuer, publicKey: pem(issuer) }))];
apply([service('echo', await startEcho()), consumer({ signingKeys }), policy('own', { authentication: { consumerJwt: {} } }), route('own', ['own'], 'echo')]);
// A write without the list keeps it, and so does one of a read's result.
apply([consumer({ groups: ['gold'] })]);
const stored = succeeds('get consumer acme -o json');
assert.ok(!stored.includes(secret) && stored.includes('secretDigest'), stored);
succeeds('apply --wait -f -', { input: stored });
assert.equal((await send(1, '/own', bearer(token('HS256', 'shared', hmac(secret))))).json().headers['x-consumer'], 'acme');
for (const [name, { privateKey: key }] of Object.entries(pairs)) {
  const signature = (message) => sign(name === 'EdDSA' ? null : 'sha256', message, { key, dsaEncoding: 'ieee-p1363' });
  assert.equal(await statusOf(1, '/own', bearer(token(name, name, signature))), 200, name);
  assert.equal(await statusOf(1, '/own', bearer(token('HS256', name, hmac(pem(name))))), 401, name);
}
const refusal = (entry) => ({ input: JSON.stringify([consumer({ signingKeys: [{ issuer: 'a', ...entry }] })]) });
fails('apply -f -', /is a private key/, refusal({ publicKey: pairs.ES256.privateKey.export({ type: 'pkcs8', format: 'pem' }) }));
fails('apply -f -', /does not match the key/, refusal({ publicKey: pem('RS256'), algorithm: 'HS256' }));

const client = { clientId: 'gateway', clientSecret: 'a secret+with/signs' };
const provider = await startMachineProvider(client);
const metadata = await (await fetch(`${provider.issuer}/.well-known/openid-configuration`)).json();
const post = (url, fields) => fetch(url, { method: 'POST', body: new URLSearchParams({ client_id: 'job', client_secret: 'secret', ...fields }) });
const issue = async () => (await (await post(metadata.token_endpoint, { grant_type: 'client_credentials' })).json()).access_token;
const introspection = { ...client, url: metadata.introspection_endpoint, issuer: provider.issuer, audiences: ['gateway'], cacheFor: '1s', claimHeaders: { 'X-Client': 'client_id' } };
const configure = (more) => apply([policy('opaque', { authentication: { introspection: { ...introspection, ...more } } }), route('opaque', ['opaque'], 'echo')]);
configure({});
const access = await issue();
assert.equal((await send(1, '/opaque', bearer(access))).json().headers['x-client'], 'job');
for (const wrong of ['random', token('HS256', 'a', hmac(secret))]) assert.equal(await statusOf(1, '/opaque', bearer(wrong)), 401);
const question = { method: 'POST', headers: { 'content-type': 'application/json' }, body: JSON.stringify({ url: 'http://a.test/opaque', ...bearer(access) }) };
assert.match(await (await fetch(`${admin(1)}/v1/explain`, question)).text(), /the token's provider decides/);
assert.ok((await post(metadata.revocation_endpoint, { token: access })).ok);
await until('the revoked token is refused', async () => (await statusOf(1, '/opaque', bearer(access))) === 401);
assert.doesNotMatch(succeeds('status'), /introspection/);
configure({ audiences: ['other'] });
assert.equal(await statusOf(1, '/opaque', bearer(await issue())), 401);
configure({ clientSecret: 'wrong' });
assert.equal(await statusOf(1, '/opaque', bearer(await issue())), 503);
await until('the provider is reported', () => /check `clientId` and `clientSecret`/.test(command('status').text));
process.exit(0);
