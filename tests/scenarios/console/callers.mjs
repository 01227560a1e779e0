// The page of callers finds, blocks and unblocks a caller, and a policy's page shows whom it would have refused.
import assert from 'node:assert/strict';

import { Console, finish } from './support/browser.mjs';
import { admin, api, proxy, request, serve, startNode, until, writeNode } from './support/cluster.mjs';

const backend = await serve((message, response) => message.url.startsWith('/export') || response.end());
writeNode(1, { FOUNDERS: 1 });
startNode(1);
await until('the node is ready', async () => (await fetch(`${admin(1)}/readyz/control`)).ok);
await api(admin(1), 'PUT /v1/services/shop', { endpoints: [backend] });
await api(admin(1), 'PUT /v1/policies/trial', { rateLimit: { requests: 2, per: '1h', reportOnly: true } });
const rule = (value) => ({ matches: [{ path: { value } }], backendRefs: ['shop'] });
await api(admin(1), 'PUT /v1/routes/shop?wait=live', { policies: ['trial'], rules: [rule('/export'), rule('/')] });
const view = await Console.open(admin(1));
const get = (path) => request(proxy(1), 'shop.test', path);
for (let count = 0; count < 5; count++) assert.equal(await get('/'), 200);
const slow = get('/export/<b>all</b>');

await view.shows('2 rules');
await view.go('policies/trial');
await view.shows('Would have been refused', '(report only) 4', '127.0.0.1 4');
assert.deepEqual(await view.violations(), []);
if (process.env.PICTURES) await view.screenshot(`${process.env.PICTURES}/report-only.png`);

await view.go('callers');
await view.shows('GET shop.test/export/', 'backend', 'No caller is blocked');
await view.click('Block…');
await view.fill('[name=message]', 'an <i>export</i> loop');
await view.page.keyboard.press('Enter');
await view.shows('The block of 127.0.0.1 is live on all nodes', 'an <i>export</i> loop', 'in 59 minutes');
assert.deepEqual([await slow, await get('/')], [403, 403]);
assert.deepEqual(await view.violations(), []);
if (process.env.PICTURES) await view.screenshot(`${process.env.PICTURES}/callers.png`);

await view.click('Unblock');
await view.shows('The end of the block of 127.0.0.1 is live', 'No caller is blocked');
assert.equal(await get('/'), 200);
await view.fill('[name=name]', '0.0.0.0/0');
await view.page.keyboard.press('Enter');
await view.shows('covers a large part of all addresses', 'Nothing was changed');
finish();
