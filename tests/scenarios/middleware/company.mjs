// Runs the manual's recipe for Keycloak on three nodes, over HTTPS and with Chromium, and then each further feature of a login.
// The provider is oidc-provider, or with PROVIDER=keycloak the real one.
import assert from 'node:assert/strict';
import { execFileSync } from 'node:child_process';
import { appendFileSync, readFileSync, writeFileSync } from 'node:fs';
import net from 'node:net';
import { setTimeout } from 'node:timers/promises';

import { browser } from '../console/support/browser.mjs';
import { admin, inProject, proxy, startNode, until, writeNode } from '../console/support/cluster.mjs';
import { addEphemeral, apply, command, resourcesIn, route, send, service, startEcho, succeeds } from './support/helpers.mjs';
import { startKeycloak, startOidcProvider } from './support/providers.mjs';

const [host, secret, ids] = ['wiki.localhost:8443', 'a-client-secret', [1, 2, 3]];
const site = `https://${host}`;
const key = '-newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes -keyout site.key';
execFileSync('openssl', `req -x509 ${key} -out site.pem -subj /CN=wiki.localhost -addext subjectAltName=DNS:wiki.localhost`.split(' '), { stdio: 'ignore' });
const client = JSON.parse(/```json\n(.*?)```/s.exec(readFileSync(inProject('docs/guides/login-providers.md'), 'utf8'))[1].replaceAll('wiki.example.com', host));
const start = process.env.PROVIDER === 'keycloak' ? startKeycloak : startOidcProvider;
const provider = await start({ client, secret, consoleUrl: `${admin(1)}/`, plainUrl: proxy(4) });

writeFileSync('secret', secret);
for (const id of ids) {
  writeNode(id, { LISTENER_KEYS: 'name = "plain"' });
  appendFileSync(`node${id}.toml`, `[[listener]]\nname = "https"\naddress = "127.0.1.${id}:8443"\ntls = true\n[access_log]\npath = "access${id}.log"\n`);
  appendFileSync(`node${id}.toml`, `[admin.oidc]\nissuer = "${provider.issuer}"\naudience = "console"\n[admin.oidc.console]\nclient_secret_file = "secret"\n`);
  startNode(id);
}
for (const id of ids) await until(`node ${id} is ready`, async () => (await fetch(`${admin(id)}/readyz/control`)).ok);
// oidc-provider sends its logouts to this node, which cannot write.
await addEphemeral(4);
// Each connection goes to the next node.
let connections = 0;
net.createServer((socket) => {
  const node = net.connect(8443, `127.0.1.${ids[connections++ % 3]}`);
  for (const [from, to] of [[socket, node], [node, socket]]) from.on('error', () => to.destroy()).pipe(to);
}).listen(8443, '127.0.0.1');

succeeds('certificate set site --cert site.pem --key site.key');
const recipe = resourcesIn('login-providers.md').find((it) => it.spec.authentication?.oidc.backChannelLogout);
const configure = (more) => apply([{ ...recipe, spec: { ...recipe.spec, authentication: { oidc: { ...recipe.spec.authentication.oidc, issuer: provider.issuer, ...more } } } }], { WIKI_SECRET: secret });
const tokens = new Set();
configure({});
const backend = await startEcho(({ headers }) => headers.authorization && tokens.add(headers.authorization.split(' ')[1]));
apply([service('wiki', backend), route('wiki', ['staff'], 'wiki'), route('open', [], 'wiki')]);

const text = (page) => page.evaluate(() => (document.querySelector('pre') ?? document.body).innerText);
const seenBy = async (page) => (await text(page).then((it) => (assert.match(it, /^{/), JSON.parse(it)))).headers;
const navigate = (page, action) => Promise.all([page.waitForNavigation(), action()]);
async function submit(page, name) {
  await page.type(`input[name=${provider.userField}]`, name);
  await page.type('input[name=password]', 'secret');
  await navigate(page, () => page.keyboard.press('Enter'));
}
async function open(url) {
  const page = await (await browser.createBrowserContext()).newPage();
  await (await page.createCDPSession()).send('Security.setIgnoreCertificateErrors', { ignore: true });
  await page.goto(url);
  return page;
}
async function logIn(name) {
  const page = await open(`${site}/wiki`);
  await submit(page, name);
  return page;
}
// A provider may ask before it ends its own session.
async function confirmLogout(page) {
  if (await page.$(provider.logoutButton)) await navigate(page, () => page.click(provider.logoutButton));
}
const cookieOf = async (page) => (await page.browserContext().cookies()).filter((it) => it.domain === 'wiki.localhost').map((it) => `${it.name}=${it.value}`).join('; ');
const visit = (id, cookie) => send(id, '/wiki', { headers: { host, cookie }, agent: false });
const statuses = (cookie) => Promise.all(ids.map(async (id) => (await visit(id, cookie)).status));
const becomes = (cookie, status) => until(`all nodes respond with ${status}`, async () => (await statuses(cookie)).every((it) => it === status), 20);
const statusIn = (page) => page.evaluate(async () => (await fetch('/wiki')).status);
const isAtLogin = async (page) => assert.ok(await page.$('input[name=password]'), await text(page));

// The recipe as written, and a callback that the browser repeats.
let ada = await open(`${site}/wiki`);
const callback = ada.waitForRequest((it) => it.url().includes('/.raftgate/callback'));
await submit(ada, 'ada');
let seen = await seenBy(ada);
assert.deepEqual([seen['x-user'], seen['x-consumer-groups'], seen.cookie, seen.authorization], ['ada', 'staff', undefined, undefined]);
await ada.goto((await callback).url());
assert.equal(ada.url(), `${site}/wiki`);

// A service worker that passes options to `fetch` still leads to a login.
apply([{ kind: 'Policy', name: 'worker', spec: { respond: { statusCode: 200, contentType: 'text/javascript', body: 'onactivate = () => clients.claim(); onfetch = (it) => it.respondWith(fetch(it.request, {cache: "no-store"}));' } } }, route('worker.js', ['worker'], 'wiki')]);
const installed = await open('http://127.0.1.1:8081/open');
await installed.evaluate(async () => (await navigator.serviceWorker.register('/worker.js'), navigator.serviceWorker.ready.then(() => {})));
const redirect = installed.waitForRequest((it) => it.url().startsWith(provider.issuer));
await installed.goto('http://127.0.1.1:8081/wiki');
await redirect;

// A refused user sees a link, and the admin the cause.
const guest = await logIn('guest');
assert.match(await text(guest), /^Forbidden/);
assert.match(succeeds('describe route wiki'), /`access` expects staff in the claim `groups`, but the (token has \[\]|ID token lacks it; only the access token has .*realm_access)/);
await navigate(guest, () => guest.click('a'));
await confirmLogout(guest);
await submit(guest, 'bob');
assert.equal((await seenBy(guest))['x-user'], 'bob');

// A logout returns to the application, and ends the session at the provider.
await ada.goto(`${site}/.raftgate/logout?rd=/open`);
await confirmLogout(ada);
assert.equal(ada.url(), `${site}/open`);
assert.match(await cookieOf(ada), /^__Host-raftgate-login-out-\w+=\d+$/);
await ada.goto(`${site}/wiki`);
await isAtLogin(ada);

// A logout at the provider ends only that session, long before its renewal.
await submit(ada, 'ada');
const [laptop, phone] = [await cookieOf(ada), await cookieOf(await logIn('ada'))];
const { end_session_endpoint: endSession, userinfo_endpoint: userInfo } = await (await fetch(`${provider.issuer}/.well-known/openid-configuration`)).json();
await ada.goto(endSession);
await confirmLogout(ada);
await becomes(laptop, 401);
assert.deepEqual(await statuses(phone), [200, 200, 200]);

// Domains, parameters and the secret in the form.
configure({ emailDomains: ['example.com'], parameters: { login_hint: 'carol' }, clientAuthentication: 'client_secret_post' });
const carol = await open(`${site}/wiki`);
// The hint has filled in the name.
await submit(carol, '');
assert.match(await text(carol), /does not state that it has verified/);
configure({ emailDomains: ['example.com'], clientAuthentication: 'client_secret_post' });
assert.equal((await seenBy(await logIn('ada')))['x-user'], 'ada');

// The backend's token is valid, and is replaced by a renewal.
configure({ renewal: { interval: '2s' }, forwardAccessToken: true });
ada = await logIn('ada');
const first = (await seenBy(ada)).authorization;
assert.equal((await (await fetch(userInfo, { headers: { authorization: first } })).json()).preferred_username, 'ada');
await until('a new token', async () => (await ada.reload(), (await seenBy(ada)).authorization !== first));
await ada.goto(`${site}/open`);
seen = await seenBy(ada);
assert.deepEqual([seen.authorization, seen.cookie], [undefined, undefined]);

// A changed group applies, and a disabled user is out.
const bob = await logIn('bob');
await provider.setStaff('bob', false);
await until('bob is refused', async () => (await statusIn(bob)) === 403, 20);
await provider.setStaff('bob', true);
await until('bob is allowed', async () => (await statusIn(bob)) === 200, 20);
await provider.disable('bob');
await becomes(await cookieOf(bob), 401);

// Twenty parallel requests cross a renewal.
async function cross(page, nodeOf) {
  const cookie = await cookieOf(page);
  await setTimeout(2100);
  const responses = await Promise.all(Array.from({ length: 20 }, (_, index) => visit(nodeOf(index), cookie)));
  const allowed = responses.filter((it) => it.status === 200);
  assert.ok(allowed.every((it) => it.headers['cache-control'] === 'no-store' && it.headers['set-cookie'].length === 2));
  return { others: new Set(responses.map((it) => it.status).filter((it) => it !== 200)), allowed: allowed.length, calls: new Set(allowed.map((it) => it.json().headers.authorization)).size };
}
assert.deepEqual(await cross(ada, (index) => ids[index % 3]), { others: new Set(), allowed: 20, calls: 1 });
await provider.revokeUsedTokens();
assert.deepEqual(await cross(await logIn('ada'), () => 2), { others: new Set(), allowed: 20, calls: 1 });
ada = await logIn('ada');
assert.deepEqual(await cross(ada, (index) => 1 + (index % 4)), { others: new Set(), allowed: 20, calls: 1 });
// The browser has missed those responses, so it still has the spent token.
await setTimeout(1000 * Number(process.env.PAUSE_SECONDS ?? 3));
await ada.goto(`${site}/wiki`);
assert.equal((await seenBy(ada))['x-user'], 'ada');

// A logout reaches the provider, with an ID token, although a new claim has ended the session.
configure({ claimHeaders: { 'X-User': 'preferred_username', 'X-Name': 'name' } });
const hinted = ada.waitForRequest((it) => it.url().includes('id_token_hint=eyJ'));
await ada.goto(`${site}/.raftgate/logout`);
await hinted;
await confirmLogout(ada);
await ada.goto(`${site}/wiki`);
await isAtLogin(ada);

if (provider.interceptOnce) {
  configure({ renewal: { interval: '2s' } });
  ada = await logIn('ada');
  provider.interceptOnce('/token', (response) => {
    const end = response.end.bind(response);
    response.end = (...parts) => setTimeout(7000).then(() => end(...parts));
  });
  for (const renewal of ['the slow renewal', 'the next one']) {
    const before = await cookieOf(ada);
    await until(renewal, async () => (await statusIn(ada)) === 200 && (await cookieOf(ada)) !== before);
  }

  // Without a claim that the policy needs, only UserInfo has the address and the groups.
  provider.omitClaims();
  apply([{ ...recipe, spec: { authentication: { oidc: { issuer: provider.issuer, clientId: 'wiki', clientSecret: secret, renewal: { interval: '2s' } } } } }]);
  ada = await logIn('ada');
  let hasFailed = false;
  provider.interceptOnce('/me', (response) => (hasFailed = Boolean(response.writeHead(429).end())));
  await until('UserInfo has failed', async () => (await ada.reload(), hasFailed));
  assert.equal((await seenBy(ada))['x-consumer-groups'], 'staff');
  succeeds('logout staff --subject ada@example.com --wait');
  assert.equal(await statusIn(ada), 401);
}

// No token is in a log.
const logs = ids.flatMap((id) => [`node${id}.log`, `access${id}.log`]).map((name) => readFileSync(name, 'utf8')).join('\n');
assert.ok(tokens.size > 5 && logs.includes('/wiki') && [...tokens, 'eyJ', secret].every((it) => !logs.includes(it)));
assert.doesNotMatch(command('status').text, /login of policy/);

// The console keeps a draft across several lifetimes of its token.
const token = /rgt_\w+/.exec(succeeds('access init'))[0];
succeeds(`--token ${token} account set editors --role editor --group staff`);
const page = await open(`${admin(1)}/#/new/services`);
await navigate(page, () => page.locator('button::-p-text(Sign in with 127)').click());
await submit(page, 'ada');
await (await page.waitForSelector('textarea')).type('# a draft');
const used = new Set();
page.on('response', (it) => it.url().includes('/v1/') && used.add(it.status() === 401 ? 401 : it.request().headers().authorization));
await until('the console has used four tokens', () => used.size >= 4);
assert.ok(!used.has(401));
assert.match(await page.$eval('textarea', (it) => it.value), /# a draft/);
process.exit(0);
