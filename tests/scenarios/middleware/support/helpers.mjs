// Clients, backends and providers for the scenarios.
import assert from 'node:assert/strict';
import { spawn, spawnSync } from 'node:child_process';
import { readFileSync } from 'node:fs';
import http from 'node:http';
import { createRequire } from 'node:module';
import { buffer } from 'node:stream/consumers';
import { pathToFileURL } from 'node:url';

import { admin, inProject, proxy, serve, startNode, until, writeNode } from '../../console/support/cluster.mjs';

export const require = createRequire(inProject('target/clients/'));

// Runs the command line at node 1, and returns its status and its whole output.
export function command(words, { input, env } = {}) {
  const settings = { RAFTGATE_SERVER: admin(1), ...process.env, ...env };
  const { status, stdout, stderr } = spawnSync(process.env.PROGRAM, words.split(' '), { encoding: 'utf8', input, env: settings });
  return { status, text: stdout + stderr };
}

export function succeeds(words, options) {
  const { status, text } = command(words, options);
  assert.equal(status, 0, `${words}: ${text}`);
  return text;
}

export function fails(words, pattern, options) {
  const { status, text } = command(words, options);
  assert.notEqual(status, 0, `${words}: ${text}`);
  assert.match(text, pattern);
}

export const apply = (resources, env) => succeeds('apply --wait --yes -f -', { input: JSON.stringify(resources), env });
export const service = (name, address, more) => ({ kind: 'Service', name, spec: { endpoints: [{ address }], ...more } });
export const policy = (name, spec) => ({ kind: 'Policy', name, spec });
export const route = (name, policies, backend, rule, hostnames) => ({
  kind: 'Route',
  name,
  spec: { hostnames, policies, rules: [{ matches: [{ path: { value: `/${name}` } }], backendRefs: backend && [{ name: backend }], ...rule }] },
});

// Returns the resources in a page of the manual.
export function resourcesIn(page) {
  const blocks = readFileSync(inProject(`docs/guides/${page}`), 'utf8').matchAll(/```yaml\n(.*?)```/gs);
  return [...blocks].flatMap(([, text]) => require('yaml').parseAllDocuments(text).map((it) => it.toJS()));
}

// Sends a request to a node's number or to a URL, with any `host` header.
export const send = (to, path, { body, ...options } = {}) =>
  new Promise((resolve, reject) => {
    const sent = http.request(typeof to === 'number' ? proxy(to) : to, { path, method: body === undefined ? 'GET' : 'POST', ...options }, (response) => {
      const done = (bytes) => resolve({ status: response.statusCode, headers: response.headers, bytes, text: bytes.toString(), json: () => JSON.parse(bytes) });
      buffer(response).then(done, reject);
    });
    sent.on('error', reject).end(body);
  });

export const statusOf = async (...words) => (await send(...words)).status;

// Starts a backend that describes each request in JSON.
export const startEcho = (seen = () => {}) =>
  serve(async (request, response) => {
    const { method, url, headers } = request;
    const description = { method, url, headers, body: (await buffer(request)).toString() };
    seen(description);
    response.setHeader('content-type', 'application/json').end(JSON.stringify(description));
  });

export async function addEphemeral(id) {
  writeNode(id, { EPHEMERAL: 1, LISTENER_KEYS: 'name = "public"' });
  const node = startNode(id);
  await until(`node ${id} is ready`, async () => (await fetch(`${admin(id)}/readyz`)).ok);
  return node;
}

// Starts oidc-provider, at which any name can log in. Its ID tokens have only `sub`, unless `isComplete` is set.
// `settings` receives the state, and returns further settings.
export async function startProvider(clients, isComplete = false, settings = () => ({})) {
  // It warns of each default that is not for production.
  console.warn = console.info = () => {};
  const { default: Provider } = await import(pathToFileURL(require.resolve('oidc-provider')));
  const state = { isDown: false };
  state.issuer = `http://${await serve((request, response) => (state.isDown ? response.writeHead(503).end() : state.handle(request, response)))}`;
  const groups = (name) => (name === 'many' ? Array.from({ length: 300 }, (_, index) => `department-${index}`) : []).concat(name === 'guest' ? [] : 'staff');
  const provider = new Provider(state.issuer, {
    clients,
    findAccount: (_, sub) => ({ accountId: sub, claims: () => ({ sub, email: `${sub}@example.com`, groups: groups(sub) }) }),
    claims: { openid: ['sub'], email: ['email'], profile: ['groups'] },
    conformIdTokenClaims: !isComplete,
    pkce: { required: () => true },
    loadExistingGrant: async ({ oidc }) => {
      const grant = new provider.Grant({ clientId: oidc.client.clientId, accountId: oidc.session.accountId });
      grant.addOIDCScope('openid email profile');
      await grant.save();
      return grant;
    },
    expiresWithSession: () => false,
    ...settings(state),
  });
  state.provider = provider;
  state.handle = provider.callback();
  return state;
}

export async function startSecondProvider() {
  const issuer = 'http://127.0.0.1:9400';
  spawn('python3', ['-m', 'oidc_provider_mock', '--port', '9400'], { env: { ...process.env, PYTHONPATH: inProject('target/provider') }, stdio: 'ignore' });
  await until('the second provider is ready', async () => (await fetch(`${issuer}/.well-known/openid-configuration`)).ok);
  return issuer;
}
