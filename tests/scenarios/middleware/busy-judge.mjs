// Makes a mistake during RATE other changes a second.
import assert from 'node:assert/strict';
import { setTimeout } from 'node:timers/promises';

import { admin, api, repeat, serve, startCluster, until } from '../console/support/cluster.mjs';
import { apply, route, send, service, statusOf } from './support/helpers.mjs';

const rate = Number(process.env.RATE ?? 500);
const verdict = (revision) => api(admin(2), `GET /v1/revisions/${revision}/verdict`);
const put = async ({ name, spec }) => (await send(admin(1), `/v1/routes/${name}`, { method: 'PUT', body: JSON.stringify(spec), headers: { 'content-type': 'application/json' } })).json().revision;
await startCluster();
apply([service('app', await serve((_, response) => response.end())), service('dead', '127.0.0.1:1'), route('shop', [], 'app'), route('busy', [], 'app')]);
for (const id of [1, 2, 3]) repeat(100, () => Promise.all([statusOf(id, '/shop'), statusOf(id, '/busy')]));
await setTimeout(3000);

const start = Date.now();
const writes = [];
const storm = (async () => {
  while (Date.now() - start < 15_000) {
    while (writes.length < (rate * (Date.now() - start)) / 1000) writes.push(put(route('busy', [], 'app', { timeouts: { request: `${10_000 + writes.length}ms` } })));
    await setTimeout(5);
  }
})();
await setTimeout(5000);
const mistake = await put(route('shop', [], 'dead'));
const madeAt = Date.now();
await until('the mistake is named', async () => (await verdict(mistake)).result === 'harm', 15);
console.log(`the mistake was named after ${Date.now() - madeAt} ms`);
await storm;
const revisions = await Promise.all(writes);
assert.ok(revisions.every(Boolean));
await verdict(Math.max(...revisions));
console.log(`${revisions.length} changes in 15 s; the verdict on the last came ${Date.now() - start - 15_000} ms later`);
assert.equal((await verdict(revisions[100])).result, 'unjudged');
process.exit(0);
