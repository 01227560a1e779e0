// Keycloak and oidc-provider behind one interface, for the scenario `company`.
// Both have the users ada, bob and carol in the group `staff`, and guest in none. Each password is "secret".
import assert from 'node:assert/strict';
import { spawn } from 'node:child_process';
import { cpSync, openSync, writeFileSync } from 'node:fs';
import { hostname } from 'node:os';

import { inProject, until } from '../../console/support/cluster.mjs';
import { startProvider } from './helpers.mjs';

const USERS = ['ada', 'bob', 'carol', 'guest'];
// The lifetime of the console's tokens, in seconds.
const CONSOLE_SECONDS = 6;

// `client` is the file of the manual's recipe. All settings of the realm keep their defaults.
export async function startKeycloak({ client, secret, consoleUrl }) {
  const base = 'http://127.0.0.1:8080';
  cpSync(inProject('target/keycloak/dist'), 'keycloak', { recursive: true });
  writeFileSync('hosts', `127.0.0.1 wiki.localhost localhost ${hostname()}\n`);
  const env = { ...process.env, JAVA_OPTS_APPEND: `-Djdk.net.hosts.file=${process.cwd()}/hosts`, JAVA_HOME: inProject('target/jdk/lib/jvm'), KC_BOOTSTRAP_ADMIN_USERNAME: 'admin', KC_BOOTSTRAP_ADMIN_PASSWORD: 'admin' };
  const log = openSync('keycloak.log', 'a');
  spawn('keycloak/bin/kc.sh', ['start-dev', '--cache=local', '--http-host=127.0.0.1', `--truststore-paths=${process.cwd()}/site.pem`], { env, stdio: ['ignore', log, log] });
  async function call(method, path, body) {
    const form = new URLSearchParams({ grant_type: 'password', client_id: 'admin-cli', username: 'admin', password: 'admin' });
    const { access_token: token } = await (await fetch(`${base}/realms/master/protocol/openid-connect/token`, { method: 'POST', body: form })).json();
    const headers = { authorization: `Bearer ${token}`, 'content-type': 'application/json' };
    const response = await fetch(`${base}/admin/realms${path}`, { method, headers, body: body && JSON.stringify(body) });
    const text = await response.text();
    assert.ok(response.ok, `${method} ${path}: ${text}`);
    return text ? JSON.parse(text) : response.headers.get('location')?.split('/').pop();
  }
  await until('Keycloak is ready', () => call('GET', ''), 400);
  await call('POST', '', { realm: 'company', enabled: true });
  await call('POST', '/company/clients', { ...client, secret });
  await call('POST', '/company/clients', { ...client, clientId: 'console', secret, redirectUris: [consoleUrl], attributes: { 'access.token.lifespan': CONSOLE_SECONDS } });
  const staff = await call('POST', '/company/groups', { name: 'staff' });
  const ids = {};
  for (const name of USERS) {
    const profile = { username: name, firstName: name, lastName: 'Test', email: `${name}@example.com`, emailVerified: name !== 'carol' };
    ids[name] = await call('POST', '/company/users', { ...profile, enabled: true, groups: name === 'guest' ? [] : ['/staff'], credentials: [{ type: 'password', value: 'secret' }] });
  }
  return {
    issuer: `${base}/realms/company`,
    call,
    userField: 'username',
    logoutButton: '#kc-logout',
    disable: (name) => call('PUT', `/company/users/${ids[name]}`, { enabled: false }),
    setStaff: (name, isMember) => call(isMember ? 'PUT' : 'DELETE', `/company/users/${ids[name]}/groups/${staff}`),
    revokeUsedTokens: () => call('PUT', '/company', { revokeRefreshToken: true }),
  };
}

export async function startOidcProvider({ client, secret, consoleUrl, plainUrl }) {
  const [disabled, staff] = [new Set(), new Set(USERS.filter((name) => name !== 'guest'))];
  const common = { client_secret: secret, grant_types: ['authorization_code', 'refresh_token'] };
  const logouts = { post_logout_redirect_uris: client.redirectUris, backchannel_logout_uri: `${plainUrl}/.raftgate/logout`, backchannel_logout_session_required: true };
  const clients = [{ ...common, ...logouts, client_id: 'wiki', redirect_uris: client.redirectUris }, { ...common, client_id: 'console', redirect_uris: [consoleUrl] }];
  const claimsOf = (sub) => ({ sub, preferred_username: sub, email: `${sub}@example.com`, email_verified: sub !== 'carol', groups: staff.has(sub) ? ['staff'] : [] });
  const state = await startProvider(clients, true, (own) => ({
    findAccount: ({ oidc }, sub) => (disabled.has(sub) ? undefined : { accountId: sub, claims: (use) => (own.omits && use === 'id_token' && oidc.client?.clientId === 'wiki' ? { sub } : claimsOf(sub)) }),
    claims: { openid: ['sub'], email: ['email', 'email_verified'], profile: ['groups', 'preferred_username'] },
    features: { backchannelLogout: { enabled: true }, revocation: { enabled: true } },
    issueRefreshToken: () => true,
    rotateRefreshToken: () => Boolean(own.rotates),
    ttl: { IdToken: (_context, _token, { clientId }) => (clientId === 'console' ? CONSOLE_SECONDS : 300) },
    // The default refuses loopback addresses.
    fetch: (url, options) => fetch(url, { ...options, dispatcher: undefined }),
  }));
  return {
    issuer: state.issuer,
    userField: 'login',
    logoutButton: 'button[name=logout]',
    disable: (name) => disabled.add(name),
    setStaff: (name, isMember) => (isMember ? staff.add(name) : staff.delete(name)),
    revokeUsedTokens: () => (state.rotates = true),
    omitClaims: () => (state.omits = true),
    // Passes the next response for `path` to `action`, which returns true if it has responded itself.
    interceptOnce(path, action) {
      const { handle } = state;
      state.handle = (request, response) => (request.url === path && ((state.handle = handle), action(response))) || handle(request, response);
    },
  };
}

// Starts a provider that issues tokens for the audience `gateway` to the client `job`, whose secret is "secret".
export async function startMachineProvider({ clientId, clientSecret }) {
  if (process.env.PROVIDER === 'keycloak') {
    writeFileSync('site.pem', '');
    const keycloak = await startKeycloak({ client: { clientId }, secret: clientSecret, consoleUrl: 'http://localhost/' });
    const config = { 'included.client.audience': clientId, 'access.token.claim': 'true', 'introspection.token.claim': 'true' };
    const protocolMappers = [{ name: 'audience', protocol: 'openid-connect', protocolMapper: 'oidc-audience-mapper', config }];
    await keycloak.call('POST', '/company/clients', { clientId: 'job', secret: 'secret', serviceAccountsEnabled: true, protocolMappers });
    return keycloak;
  }
  const machine = { redirect_uris: [], response_types: [], grant_types: ['client_credentials'] };
  const clients = [{ ...machine, client_id: clientId, client_secret: clientSecret }, { ...machine, client_id: 'job', client_secret: 'secret', token_endpoint_auth_method: 'client_secret_post' }];
  const resourceIndicators = { defaultResource: () => 'urn:gateway', getResourceServerInfo: () => ({ scope: '', audience: clientId }) };
  return startProvider(clients, true, () => ({ features: { clientCredentials: { enabled: true }, introspection: { enabled: true }, revocation: { enabled: true }, resourceIndicators } }));
}
