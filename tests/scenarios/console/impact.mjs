// Shows the impact of a change before it is written, and the notice after a harmful one.
// With PICTURES=DIRECTORY, it saves a screenshot of each step.
import assert from 'node:assert/strict';

import { Console, finish } from './support/browser.mjs';
import { admin, api, proxy, repeat, request, serve, startCluster, until } from './support/cluster.mjs';

const nodes = await startCluster();
const put = (path, spec) => api(admin(1), `PUT /v1/${path}?wait=live`, spec);
await put('services/shop', { endpoints: [{ address: await serve(({ url }, response) => response.writeHead(url.startsWith('/orders') ? 200 : 404).end()) }] });
await put('routes/shop', { hostnames: ['shop.test'], rules: [{ backendRefs: [{ name: 'shop' }] }] });
for (const id of [1, 2, 3]) repeat(100, () => request(proxy(id), 'shop.test', '/orders/12345'));
await until('the route is busy', async () => (await api(admin(1), 'DELETE /v1/routes/shop?dryRun&impact=5m')).impact.requests >= 100);

const view = await Console.open(admin(2));
async function shows(name, ...parts) {
  await view.shows(...parts);
  assert.deepEqual(await view.violations(), []);
  if (process.env.PICTURES) await view.screenshot(`${process.env.PICTURES}/${name}.png`);
}

await view.go('routes/shop/document');
await view.click('Delete');
await shows('delete', 'Impact on the last hour', 'Would get 404: Route shop is deleted', 'GET shop.test/orders/00000');
await view.page.keyboard.press('Escape');

await view.go('new/policies');
await view.fill('textarea', 'kind: Policy\nname: keys\nspec: {listeners: ["*"], authentication: {apiKey: {}}}');
await shows('editor', 'Would get 401 from Policy keys');

await view.fill('textarea', '');
await view.go('new/routes');
await view.fill('[name=host]', 'shop.test');
await view.fill('[name=path]', '/orders');
await view.fill('[name=backend]', '127.0.0.1:9');
await shows('form', 'Impact on the last hour', 'Service shop-orders');

const { revision } = await put('policies/office', { listeners: ['*'], addresses: { allow: ['10.0.0.0/8'] } });
const notice = `Since revision ${revision}, 100% of the requests to shop.test get 403 from Policy office`;
await view.go('');
await shows('overview', notice);
await view.click('Review the change');
await shows('undo', 'Would lose a guard of Policy office', 'It harms its requests', 'now get 403 from Policy office');
await view.go('');
await view.click('It is intended');
await until('the notice is gone', async () => !(await view.text()).includes(notice));
await view.go('listeners');
await shows('listeners', '127.0.1.2:8081');

// The backend needs the prefix that this route strips.
await api(admin(1), 'DELETE /v1/policies/office?wait=live&allowGuardLoss=true');
await until('the route works again', async () => (await api(admin(1), `GET /v1/revisions/${revision + 1}/verdict`)).requests > 100);
await view.go('new/routes');
for (const [name, text] of Object.entries({ host: 'shop.test', path: '/orders', backend: 'shop' })) await view.fill(`[name=${name}]`, text);
await view.click('Strip the prefix');
await shows('stripping', 'ReplacePrefixMatch', 'Dry run passed');
await view.click('Create the route');
await shows('verdict', 'It harms its requests', 'now get 404 from Service shop');
await api(admin(1), 'DELETE /v1/routes/shop-orders?wait=live');

await put('routes/all', { hostnames: ['_'], rules: [{ backendRefs: [{ name: 'shop' }] }] });
await view.go('advice');
await shows('advice', 'nginx-host', 'shop.test');

await view.go('');
await view.shows('have lost a guard of Policy office');
await api(admin(1), 'POST /v1/dismissals', { revision: revision + 1 });
await view.shows('Nothing needs attention');
nodes.get(3).kill('SIGSTOP');
await until('the overview has noticed', async () => /(Without|No response from) node 3|Node 3 is unreachable/.test(await view.text()));
assert.doesNotMatch(await view.text(), /Nothing needs attention/);
await shows('silent', 'ode 3');
finish();
