// A service's page shows its queue while requests wait for its capacity.
import assert from 'node:assert/strict';

import { Console, finish } from './support/browser.mjs';
import { admin, api, proxy, request, serve, startNode, until, writeNode } from './support/cluster.mjs';

let release;
const released = new Promise((resolve) => (release = resolve));
const slow = await serve((_, response) => released.then(() => response.end()));
writeNode(1, { FOUNDERS: 1 });
startNode(1);
await until('the node is ready', async () => (await fetch(`${admin(1)}/readyz/control`)).ok);
await api(admin(1), 'PUT /v1/services/shop?wait=live', { endpoints: [slow], capacity: { perEndpoint: 2, maxWait: '1m' } });
await api(admin(1), 'PUT /v1/routes/shop?wait=live', { rules: [{ backendRefs: ['shop'] }] });
const view = await Console.open(admin(1));
const requests = Array.from({ length: 10 }, () => request(proxy(1), 'shop.test', '/'));
await until('seven requests wait', async () => (await api(admin(1), 'GET /v1/services/shop/endpoints')).queue.waiting === 7);

await view.go('services/shop');
await view.shows('Time in the queue');
const cells = await view.page.$$eval('table', (tables) => {
  const queue = tables.find((table) => table.textContent.includes('Time in the queue'));
  return Array.from(queue.tBodies[0].rows[0].cells, (cell) => cell.textContent);
});
assert.deepEqual(cells.slice(0, 3), ['3', '3', '7']);
assert.deepEqual(await view.violations(), []);
if (process.env.PICTURES) await view.screenshot(`${process.env.PICTURES}/queue.png`);
release();
assert.deepEqual(await Promise.all(requests), Array(10).fill(200));
finish();
