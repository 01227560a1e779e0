// Changes content, awaits a purge, and reads at all nodes. ROUNDS sets the number of changes.
import assert from 'node:assert/strict';
import { execFileSync } from 'node:child_process';
import { once } from 'node:events';
import { setTimeout } from 'node:timers/promises';

import { browser } from '../console/support/browser.mjs';
import { admin, api, groupOf, repeat, serve, startCluster, startNode, until } from '../console/support/cluster.mjs';
import { addEphemeral, apply, fails, policy, route, send, service, succeeds } from './support/helpers.mjs';

process.env.CLUSTER_KEYS = 'ephemeral_timeout = "10s"';
const nodes = await startCluster();
nodes.set(4, await addEphemeral(4));
let version = 0;
const origin = await serve(async (request, response) => {
  const body = String(version);
  // Purges overtake every third fetch.
  await setTimeout(request.url.includes('slow') && version % 3 === 0 ? 60 : 0);
  response.writeHead(200, { 'cache-control': 'max-age=3600', vary: 'x-kind', 'cache-tag': `all, ${request.url.split('/')[2]}` }).end(body);
});
apply([service('origin', origin), policy('cached', { cache: { staleIfError: '1h' } }), route('shop', ['cached'], 'origin'), route('blog', ['cached'], 'origin')]);
const read = async (id, path, headers) => Number((await send(id, path, { headers })).text);

const stored = ['a.test /shop/one', 'b.test /shop/one', 'a.test /shop/one?q', 'a.test /shop/two/%C3%A4', 'a.test /blog/one'];
for (const [options, expected] of [
  ['', [0, 1, 2, 3]],
  [' --url /shop/one', [0, 1]],
  [' --url https://A.test:8443/shop/./one?q', [2]],
  [' --url /shop/two/ä', [3]],
  [' --prefix http://a.test/shop/o', [0, 2]],
  [' --tag two', [3]],
]) {
  const readAll = (kind) => Promise.all(stored.map((it) => read(2, it.split(' ')[1], { host: it.split(' ')[0], 'x-kind': kind })));
  for (const kind of 'ab') await readAll(kind);
  version++;
  assert.match(succeeds(`cache purge shop${options} --wait`), /all nodes \(4\)/);
  for (const kind of 'ab') assert.deepEqual((await readAll(kind)).flatMap((it, index) => (it === version ? [index] : [])), expected, options);
}
apply([route('plain', [], 'origin')]);
assert.match(succeeds('cache purge plain'), /no policy of route plain has a cache/);
fails('cache purge none', /Route "none" does not exist/);
fails('cache purge shop --url /shop/*', /use `prefix`/);
fails('cache purge shop --url shop', /must be a URL/);

let running = [1, 2, 3, 4];
for (const id of running) repeat(5, () => read(id, '/shop/slow').catch(() => {}));
const rounds = Number(process.env.ROUNDS ?? 100);
for (let round = 0; round < rounds; round++) {
  version++;
  const isKilled = round === rounds / 2;
  const leader = isKilled && (await api(admin(1), 'GET /v1/cluster')).leader;
  if (isKilled) {
    await Promise.all([once(nodes.get(leader), 'exit'), nodes.get(leader).kill('SIGKILL')]);
    running = running.filter((id) => id !== leader);
  }
  const selector = [{}, { url: '/shop/slow' }, { prefix: '/shop/s' }, { tag: 'slow' }][round % 4];
  const voters = running.filter((id) => id !== 4);
  const { live, members } = await until('a purge is committed', () => api(admin(voters[round % voters.length]), 'POST /v1/purges?wait=live', { route: 'shop', ...selector }));
  assert.deepEqual([live, members.filter((it) => !it.live).map((it) => it.id)], isKilled ? [false, [leader]] : [true, []]);
  for (const id of running) assert.equal(await read(id, '/shop/slow'), version, `round ${round}, node ${id}`);
  if (isKilled) {
    nodes.set(leader, startNode(leader));
    await until('the old leader is back', () => succeeds('cache purge blog --wait'));
    running.push(leader);
  }
}

// A node that has missed a purge is named.
await read(4, '/shop/kept');
nodes.get(4).kill('SIGSTOP');
version++;
fails('cache purge shop --wait', /not confirmed.*\n *node \d+: at revision .*, no response/);
// After its removal no purge waits for it, so it must not trust its cache.
await until('node 4 is removed', () => /all nodes \(3\)/.test(succeeds('cache purge blog --wait')));
const cutOff = (action) => execFileSync('nft', [action]);
cutOff(`table inet cut { chain out { type filter hook output priority 0; meta skgid ${groupOf(4)} tcp dport 7081 drop; ip daddr 127.0.1.4 tcp dport 7081 drop; }; }`);
nodes.get(4).kill('SIGCONT');
assert.equal(await read(4, '/shop/kept'), version);
cutOff('delete table inet cut');
await until('node 4 uses its cache again', async () => /hit/.test((await send(4, '/shop/kept')).headers['cache-status']));

const page = await browser.newPage();
await page.goto(`${admin(1)}/#/routes/shop`);
await page.locator('::-p-text(Hit ratio)').wait();
version++;
await page.locator('input[name=selector]').fill('/shop/*');
await page.locator('button::-p-text(Purge)').click();
await page.locator('::-p-text(Purged on all nodes)').wait();
assert.equal(await read(3, '/shop/slow'), version);

const root = { RAFTGATE_TOKEN: /rgt_\w+/.exec(succeeds('access init'))[0] };
const account = (name, options) => (succeeds(`account set ${name} ${options}`, { env: root }), { RAFTGATE_TOKEN: /rgt_\w+/.exec(succeeds(`token create ${name}`, { env: root }))[0] });
const team = account('shop', '--role editor --prefix shop --host a.test');
succeeds('cache purge shop', { env: team });
fails('cache purge blog', /scope/, { env: team });
fails('cache purge shop', /viewer/, { env: account('support', '--role viewer') });
process.exit(0);
