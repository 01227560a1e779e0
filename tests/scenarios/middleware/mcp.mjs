// The official MCP client logs in, and keeps its session across two replicas and three nodes, by docs/guides/mcp.md.
import assert from 'node:assert/strict';
import { randomUUID } from 'node:crypto';
import http from 'node:http';

import { browser } from '../console/support/browser.mjs';
import { proxy, serve, startCluster, until } from '../console/support/cluster.mjs';
import { apply, require, resourcesIn, startProvider } from './support/helpers.mjs';

const sdk = (path) => require(`@modelcontextprotocol/sdk/${path}.js`);

function replica(name) {
  const sessions = new Map();
  return serve(async (request, response) => {
    const id = request.headers['mcp-session-id'];
    if (id) return sessions.get(id)?.handleRequest(request, response) ?? response.writeHead(404).end();
    const transport = new (sdk('server/streamableHttp').StreamableHTTPServerTransport)({ sessionIdGenerator: randomUUID, onsessioninitialized: (own) => sessions.set(own, transport) });
    const server = new (sdk('server/mcp').McpServer)({ name, version: '1' });
    let count = 0;
    server.registerTool('count', {}, () => ({ content: [{ type: 'text', text: `${++count}` }] }));
    await server.connect(transport);
    await transport.handleRequest(request, response);
  });
}

let turn = 0;
const balancer = await serve((request, response) => {
  const { url, method, headers } = request;
  request.pipe(http.request(proxy(1 + (turn++ % 3)) + url, { method, headers }, (received) => received.pipe(response.writeHead(received.statusCode, received.headers))));
});
const url = new URL(`http://${balancer}/mcp`);
const { issuer } = await startProvider([], false, (state) => ({
  scopes: ['openid', 'tools'],
  features: { registration: { enabled: true }, resourceIndicators: { getResourceServerInfo: () => ({ scope: 'tools', accessTokenFormat: 'jwt' }) } },
  async loadExistingGrant({ oidc }) {
    const grant = new state.provider.Grant({ clientId: oidc.client.clientId, accountId: oidc.session.accountId });
    grant.addOIDCScope('tools');
    grant.addResourceScope(url.href, 'tools');
    await grant.save();
    return grant;
  },
}));
await startCluster();
const resources = resourcesIn('mcp.md');
resources[0].spec.endpoints = [await replica('a'), await replica('b')];
resources[1].spec.authentication.jwt = [{ issuer, audiences: [url.href] }];
apply(resources);

const saved = {};
const redirectUrl = `http://${await serve((request, response) => response.end((saved.code ??= new URL(request.url, url).searchParams.get('code'))))}/`;
const authProvider = {
  redirectUrl,
  clientMetadata: { redirect_uris: [redirectUrl], token_endpoint_auth_method: 'none' },
  clientInformation: () => saved.client,
  saveClientInformation: (client) => (saved.client = client),
  tokens: () => saved.tokens,
  saveTokens: (tokens) => (saved.tokens = tokens),
  codeVerifier: () => saved.verifier,
  saveCodeVerifier: (verifier) => (saved.verifier = verifier),
  async redirectToAuthorization(target) {
    const page = await browser.newPage();
    await page.goto(target.href);
    await page.type('[name=login]', 'ada');
    await page.type('[name=password]', 'any\n');
  },
};
const open = () => [new (sdk('client/index').Client)({ name: 'test', version: '1' }), new (sdk('client/streamableHttp').StreamableHTTPClientTransport)(new URL(`${url}/`), { authProvider })];
const [stranger, login] = open();
await assert.rejects(stranger.connect(login), /Unauthorized/);
await until('the user has logged in', () => saved.code, 20);
await login.finishAuth(saved.code);
const replicas = new Set();
for (let round = 0; round < 24; round++) {
  const [client, transport] = open();
  await client.connect(transport);
  replicas.add(client.getServerVersion().name);
  for (let count = 1; count <= 4; count++) assert.equal((await client.callTool({ name: 'count' })).content[0].text, `${count}`);
  await transport.terminateSession();
  await client.close();
}
assert.equal(replicas.size, 2);
process.exit(0);
