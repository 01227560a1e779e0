// Logs in with Chromium at two providers, across nodes, and then at the console.
import assert from 'node:assert/strict';
import { once } from 'node:events';
import { appendFileSync, readFileSync, writeFileSync } from 'node:fs';
import http from 'node:http';

import { browser } from '../console/support/browser.mjs';
import { admin, proxy, serve, startCluster, startNode, until } from '../console/support/cluster.mjs';
import { addEphemeral, apply, fails, policy, resourcesIn, route, service, startEcho, startProvider, startSecondProvider, statusOf, succeeds } from './support/helpers.mjs';

// A login starts at the first of these nodes, returns to the second, and is used at the third.
let roles = [1, 2, 4];
const balancer = await serve((request, response) => {
  const node = roles[request.url.startsWith('/.raftgate') ? 1 : /login-\w+=/.test(request.headers.cookie) ? 2 : 0];
  const forwarded = http.request(proxy(node) + request.url, { method: request.method, headers: request.headers, agent: false });
  forwarded.on('response', (received) => received.pipe(response.writeHead(received.statusCode, received.headers)));
  request.pipe(forwarded.on('error', () => response.destroy()));
});
const host = `wiki.localhost:${balancer.split(':')[1]}`;
const site = `http://${host}`;
const secret = 'a secret+with/signs';
const provider = await startProvider([{ client_id: 'wiki', client_secret: secret, redirect_uris: [`${site}/.raftgate/callback`] }]);
const nodes = await startCluster();
nodes.set(4, await addEphemeral(4));
const [staff] = resourcesIn('login-providers.md');
staff.spec.authentication.oidc.issuer = provider.issuer;
staff.spec.access = { allow: [{ groups: ['staff'] }] };
const second = { issuer: await startSecondProvider(), clientId: 'other', clientSecret: secret, claimHeaders: { 'X-User': 'sub' } };
apply(
  [service('wiki', await startEcho()), staff, route('wiki', ['staff'], 'wiki'), route('open', [], 'wiki'), policy('second', { authentication: { oidc: second } }), route('other', ['second'], 'wiki')],
  { WIKI_SECRET: secret },
);

const text = (page) => page.evaluate(() => (document.querySelector('pre') ?? document.body).innerText);
async function submit(page, fields) {
  for (const [name, value] of Object.entries(fields)) await page.type(`input[name=${name}]`, value);
  await Promise.all([page.waitForNavigation(), page.keyboard.press('Enter')]);
}
async function logIn(name, path = '/wiki') {
  const page = await (await browser.createBrowserContext()).newPage();
  await page.goto(site + path);
  await submit(page, { login: name, password: 'any' });
  return page;
}
const cookies = async (page) => (await page.browserContext().cookies()).filter((it) => it.domain === 'wiki.localhost');
const sessionOf = async (page) => (await cookies(page)).map((it) => `${it.name}=${it.value}`).join('; ');
const statuses = (cookie, ids = [1, 2, 3, 4]) => Promise.all(ids.map((id) => statusOf(id, '/wiki', { headers: { host, cookie }, agent: false })));

const ada = await logIn('ada', '/wiki/a%20b?c=d&e=%2F');
const seen = JSON.parse(await text(ada));
assert.equal(seen.url, '/wiki/a%20b?c=d&e=%2F');
assert.deepEqual([seen.headers['x-user'], seen.headers['x-consumer-groups'], seen.headers.cookie], ['ada@example.com', 'staff', undefined]);
assert.deepEqual((await cookies(ada)).map((it) => [it.httpOnly, it.secure, it.sameSite]), [[true, true, 'Lax']]);
assert.equal(await ada.evaluate(async () => (await fetch('/wiki', { method: 'POST' })).status), 200);
await ada.goto(`${site}/open`);
assert.equal(JSON.parse(await text(ada)).headers.cookie, undefined);

// Two policies on one host.
await ada.goto(`${site}/other`);
await submit(ada, { sub: 'grace' });
assert.equal(JSON.parse(await text(ada)).headers['x-user'], 'grace');
await ada.goto(`${site}/wiki`);
assert.match(await text(ada), /ada@example.com/);

assert.match(await text(await logIn('guest')), /^Forbidden/);
assert.equal(JSON.parse(await text(await logIn('many'))).headers['x-consumer-groups'], 'staff');

// Ten tabs wait at the provider, and then finish.
await ada.goto(`${site}/.raftgate/logout`);
assert.deepEqual(await cookies(ada), []);
const tabs = await Promise.all(Array.from({ length: 10 }, () => ada.browserContext().newPage()));
await Promise.all(tabs.map((tab, index) => tab.goto(`${site}/other/${index}`)));
for (const [index, tab] of tabs.entries()) {
  await tab.bringToFront();
  await submit(tab, { sub: 'grace' });
  assert.equal(JSON.parse(await text(tab)).url, `/other/${index}`);
}
await Promise.all(tabs.map((tab, index) => tab.goto(`${site}/wiki/${index}`)));
for (const tab of tabs) assert.match(await text(tab), /ada@example.com/);
assert.equal((await cookies(ada)).length, 2);
await Promise.all(tabs.map((tab) => tab.close()));

const [ofAda, ofBob] = [await sessionOf(ada), await sessionOf(await logIn('bob'))];
assert.match(succeeds('logout staff --subject Ada@example.com --wait'), /all nodes \(4\)/);
assert.deepEqual([await statuses(ofAda), await statuses(ofBob)], [Array(4).fill(401), Array(4).fill(200)]);
succeeds('delete policy staff --yes');
succeeds('rollback 1 --yes --wait');
assert.deepEqual([await statuses(ofAda), await statuses(ofBob)], [Array(4).fill(401), Array(4).fill(200)]);
await ada.goto(`${site}/wiki`);
assert.match(await text(ada), /ada@example.com/);

for (const id of [3, 4]) nodes.get(id).kill('SIGSTOP');
fails('logout staff --subject eve --wait', /node 3: .*, no response.*\n.*node \d+: .*, no response/);
for (const id of [3, 4]) nodes.get(id).kill('SIGCONT');
fails('logout wiki --all', /no Policy "wiki"/);
succeeds('backup backup.bin');
assert.doesNotMatch(readFileSync('backup.bin', 'latin1'), /transient\/login|a secret/);

// Without a quorum.
async function stop(ids) {
  for (const id of ids) await Promise.all([once(nodes.get(id), 'exit'), nodes.get(id).kill('SIGKILL')]);
}
await stop([2, 3]);
roles = [4, 1, 4];
assert.match(await text(await logIn('carol')), /carol@example.com/);

// A restart of all nodes, during an outage of the provider.
provider.isDown = true;
await stop([1, 4]);
const cli = await startProvider([{ client_id: 'console', client_secret: secret, redirect_uris: [`${admin(1)}/`] }], true);
writeFileSync('secret', `${secret}\n`);
appendFileSync('node1.toml', `[admin.oidc]\nissuer = "${cli.issuer}"\naudience = "console"\n[admin.oidc.console]\nclient_secret_file = "secret"\n`);
for (const id of [1, 2, 3]) startNode(id);
await until('the session works', async () => (await statuses(ofBob, [1, 2, 3])).every((status) => status === 200));
assert.deepEqual(await statuses(ofAda, [1, 2, 3]), Array(3).fill(401));

const token = /rgt_\w+/.exec(succeeds('access init'))[0];
succeeds(`--token ${token} account set support --role viewer --group staff`);
for (const [name, expected] of [['dave', /Role: viewer/], ['guest', /no account/i]]) {
  const page = await (await browser.createBrowserContext()).newPage();
  await page.goto(`${admin(1)}/#/policies`);
  await Promise.all([page.waitForNavigation(), page.locator('button::-p-text(Sign in with 127)').click()]);
  await submit(page, { login: name, password: 'any' });
  await until(`the console shows ${expected}`, async () => (assert.match(await text(page), expected), true), 20);
  assert.equal(page.url(), `${admin(1)}/#/policies`);
}
process.exit(0);
