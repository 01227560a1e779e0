// Tries a bad and a good change in the console.
// With PICTURES=DIRECTORY, it saves a screenshot of each step.
import assert from 'node:assert/strict';

import { Console, finish } from './support/browser.mjs';
import { admin, api, proxy, repeat, request, serve, startCluster, until } from './support/cluster.mjs';

await startCluster();
const put = (path, spec) => api(admin(1), `PUT /v1/${path}?wait=live`, spec);
const backend = (failures) => serve((_, response) => response.writeHead(Math.random() < failures ? 500 : 200).end());
const [good, better, broken] = [await backend(0.05), await backend(0), await backend(1)];
await put('services/shop', { endpoints: [{ address: good }] });
await put('routes/shop', { hostnames: ['shop.test'], rules: [{ backendRefs: [{ name: 'shop' }] }] });
for (const id of [1, 2, 3]) repeat(10, () => request(proxy(id), 'shop.test', '/'));

const view = await Console.open(admin(2));
async function shows(name, ...parts) {
  await view.shows(...parts);
  assert.deepEqual(await view.violations(), []);
  if (process.env.PICTURES) await view.screenshot(`${process.env.PICTURES}/${name}.png`);
}
async function tryEndpoint(address) {
  await view.go('services/shop/edit');
  await view.fill('textarea', `kind: Service\nname: shop\nspec: {endpoints: ["${address}"]}`);
  await view.page.select('[aria-label="Length of a trial"]', '1m');
  await shows('try', 'Dry run passed', address);
  await view.click('Try');
}

await tryEndpoint(broken);
await shows('aborted', 'The requests of route shop get 500 more often. Nothing was changed.');
await view.go('services/shop/edit');
await until('the draft is kept', async () => (await view.page.$eval('textarea', (text) => text.value)).includes(broken));

await tryEndpoint(better);
await view.shows('Running');
await view.go('');
await shows('running', 'Step 2 of 3', 'With the change', 'Share of bad responses');
await view.click('Promote');
await view.shows('is now revision 3');
await view.go('history');
await shows('history', 'Promoted without a verdict', 'Aborted');
await view.look(400, 'dark');
await view.click('Try');
await shows('narrow', 'Running');
await view.click('Abort');
await view.shows('has aborted it');
finish();
