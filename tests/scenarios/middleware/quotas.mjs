// Measures how far a flood exceeds a quota on NODES nodes, and the cost of CONSUMERS consumers.
import assert from 'node:assert/strict';
import { statSync } from 'node:fs';
import { setTimeout } from 'node:timers/promises';

import { admin, api, repeat, serve, startCluster, until } from '../console/support/cluster.mjs';
import { addEphemeral, policy, route, service, statusOf, succeeds } from './support/helpers.mjs';

const [count, limit, consumers] = Object.entries({ NODES: 3, LIMIT: 100_000, CONSUMERS: 10_000 }).map(([name, usual]) => Number(process.env[name] ?? usual));
const key = (index) => `Zr8sLq2vXw9pKd4nTy7b${index}`;
const consumer = (index) => ({ kind: 'Consumer', name: `c${index}`, spec: { apiKeys: [{ name: 'a', key: key(index) }] } });
const call = (turn, path, index = 0) => statusOf(1 + (turn % count), path, { headers: { 'x-api-key': key(index) } });
const metered = (name, most) => [policy(name, { authentication: { apiKey: {} }, quota: { limit: most } }), route(name, [name], 'app')];
const total = (name, index = 0) => JSON.parse(succeeds(`usage c${index} --policy ${name} -o json`)).items[0]?.used;
const inParallel = (work) => Promise.all(Array.from({ length: 30 }, (_, lane) => work(lane)));
// The command line's idempotency keys would keep the cluster's clock ticking for ten minutes.
const apply = (items) => api(admin(1), 'POST /v1/transactions?wait=live', { operations: items.map((item) => ({ op: 'put', ...item })) });
let received = 0;
await startCluster();
for (let id = 4; id <= count; id++) await addEphemeral(id);
await apply([service('app', await serve((_, response) => response.end(`${++received}`))), consumer(0), ...metered('few', 10), ...metered('flood', limit), ...metered('many', 1e6)]);

for (let turn = 0; turn < 15; turn++) await Promise.all([call(turn % 3, '/few'), setTimeout(200)]);
assert.equal(received, 10);

received = 0;
const start = Date.now();
await inParallel(async (lane) => {
  while ((await call(lane, '/flood')) === 200) assert.ok(received < 2 * limit, 'the quota does not stop the flood');
});
const excess = Math.round(((received - limit) / received) * (Date.now() - start));
console.log(`${count} nodes admitted ${received} of ${limit}, or ${excess} ms more`);
assert.ok(received >= limit);
// Nodes exchange their counts several times a second, and each lane can have one request in flight.
assert.ok(received <= 1.02 * limit + 30, 'the quota was exceeded by over 2%');
await until('the total equals the count of the backend', () => total('flood') === received);

const indexes = Array.from({ length: consumers }, (_, index) => index);
for (let first = 0; first < consumers; first += 5000) await apply(indexes.slice(first, first + 5000).map(consumer));
const size = () => succeeds('backup now') && statSync('now').size;
const before = size();
const metric = async (name) => Number(new RegExp(`^${name} (.*)`, 'm').exec(await (await fetch(`${admin(1)}/metrics`)).text())[1]);
const revision = async () => (await api(admin(1), 'GET /v1/revisions?limit=1')).items[0].revision;
const [firstRevision, memory, activeAt] = [await revision(), await metric('process_resident_memory_bytes'), Date.now()];
let [logged, last] = [0, Infinity];
repeat(100, async () => {
  const bytes = await metric('raftgate_log_since_snapshot_bytes');
  logged += Math.max(0, bytes - last);
  last = bytes;
});
// Each round sends a consumer to another node.
for (let round = 0; round === 0 || Date.now() - activeAt < 20_000; round++) {
  await inParallel(async (lane) => {
    for (let index = lane; index < consumers; index += 30) assert.equal(await call(index + round, '/many', index), 200);
  });
}
console.log(`${Math.round(logged / (Date.now() - activeAt))} kB of log per second; the memory grew by ${((await metric('process_resident_memory_bytes')) - memory) >> 20} MiB`);
assert.equal(await revision(), firstRevision);
await until('the last consumer is counted', () => total('many', consumers - 1));
const after = size();
console.log(`${consumers} consumers: ${Math.round((after - before) / consumers)} bytes each in a backup`);
await until('an idle cluster writes nothing', async () => {
  const index = await metric('raftgate_raft_applied_index');
  await setTimeout(11_000);
  return index === (await metric('raftgate_raft_applied_index'));
});
process.exit(0);
