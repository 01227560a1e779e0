// Drains an endpoint that has an open request, and resumes it.
import assert from 'node:assert/strict';

import { Console, finish } from './support/browser.mjs';
import { admin, api, proxy, request, serve, startNode, until, writeNode } from './support/cluster.mjs';

const held = [];
const slow = await serve((_, response) => held.push(response));
const quick = await serve((_, response) => response.end());
writeNode(1, { FOUNDERS: 1 });
startNode(1);
await until('the node is ready', async () => (await fetch(`${admin(1)}/readyz/control`)).ok);
const put = (path, spec) => api(admin(1), `PUT /v1/${path}?wait=live`, spec);
await put('services/shop', { endpoints: [slow] });
await put('routes/shop', { rules: [{ backendRefs: ['shop'] }] });
const view = await Console.open(admin(1));
const open = request(proxy(1), 'shop.test', '/');
await until('the request arrives', () => held.length);
await put('services/shop', { endpoints: [slow, quick] });

await view.go('services/shop');
await view.shows('1 request');
await view.click('Drain', 'tbody tr:first-child');
await view.shows('It is still draining');
assert.deepEqual(await view.violations(), []);
if (process.env.PICTURES) await view.screenshot(`${process.env.PICTURES}/drain.png`);
held[0].end();
assert.equal(await open, 200);
await view.shows('you can stop it');
for (let count = 0; count < 4; count++) assert.equal(await request(proxy(1), 'shop.test', '/'), 200);
await view.click('Resume');
await until('no mark', async () => !(await api(admin(1), 'GET /v1/services/shop/endpoints')).marks.length);
finish();
