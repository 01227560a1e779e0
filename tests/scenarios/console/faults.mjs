// Cuts an endpoint off from one node, freezes and kills nodes, and prints how quickly the overview shows that.
import assert from 'node:assert/strict';
import { execFileSync } from 'node:child_process';

import { Console, finish } from './support/browser.mjs';
import { admin, api, groupOf, proxy, repeat, request, serve, startCluster, until } from './support/cluster.mjs';

const nodes = await startCluster();
const addresses = [await serve((_, response) => response.end()), await serve((_, response) => response.end())];
await api(admin(1), 'PUT /v1/services/search', { endpoints: addresses.map((address) => ({ address })) });
await api(admin(1), 'PUT /v1/routes/search?wait=live', { rules: [{ backendRefs: [{ name: 'search' }] }] });
for (const id of nodes.keys()) repeat(50, () => request(proxy(id), 'a.test', '/'));
const view = await Console.open(admin(1));
await view.shows('Nothing needs attention');

const slowest = new Map();
for (const path of ['status', 'traffic', 'traffic?route=search&range=1h', 'services/search/endpoints?nodes=all', 'audit', 'search?consistency=local']) {
  repeat(300, async () => {
    const start = performance.now();
    await api(admin(1), `GET /v1/${path}`);
    slowest.set(path, Math.max(slowest.get(path) ?? 0, performance.now() - start));
  });
}

async function after(fault, action, text) {
  const start = performance.now();
  action();
  await view.shows(text);
  console.log(`${fault}: on the overview after ${Math.round(performance.now() - start)} ms`);
}

const rule = `table inet cut { chain out { type filter hook output priority 0; meta skgid ${groupOf(3)} tcp dport ${addresses[1].split(':')[1]} reject with tcp reset; }; }`;
await after('an endpoint cut off from node 3', () => execFileSync('nft', [rule]), 'An endpoint of search is down on node 3');
await view.click('Compare nodes');
await view.shows('Mean latency Open Node 1 Node 2 Node 3');
assert.match(await view.text('tbody tr'), new RegExp(`^${addresses[1]} .*healthy .*healthy .*unreachable`));

await view.click('Overview');
await after('node 2 frozen', () => nodes.get(2).kill('SIGSTOP'), 'Node 2 is unreachable');
await view.shows('Without node 2', 'live on 2 of 3 nodes');
nodes.get(2).kill('SIGCONT');
await until('node 2 recovers', async () => !(await view.text()).includes('Node 2 is unreachable'));
await after('node 3 killed', () => nodes.get(3).kill('SIGKILL'), 'Node 3 is unreachable');
await after('node 2 killed', () => nodes.get(2).kill('SIGKILL'), 'Node 1 has no quorum');

const later = await Console.open(admin(1));
await later.shows('No quorum', 'Route search created');
for (const [fragment, text] of [['routes/search', addresses[0]], ['services', '2 of 2'], ['history/2', 'backendRefs'], ['live', 'GET a.test/'], ['audit', 'Without node 2']]) {
  await later.go(fragment);
  await later.shows(text);
}
console.log('the slowest calls in ms:', Object.fromEntries([...slowest].map(([path, milliseconds]) => [path, Math.round(milliseconds)])));
finish();
