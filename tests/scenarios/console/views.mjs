// Opens every view of the demo under a path prefix, wide and narrow, light and dark. Checks it with axe-core and the
// keyboard, and writes its picture to target/console. VIEWS can be a pattern for the names of the views.
import assert from 'node:assert/strict';
import { mkdirSync } from 'node:fs';

import { Console, finish } from './support/browser.mjs';
import { admin, api, inProject, raftgate, startCluster, startDemo, startNode, underPrefix, until, writeNode } from './support/cluster.mjs';

const LOOKS = process.env.LOOKS?.split(',') ?? ['1440-light', '1280-dark', '1440-dark', '390-light', '390-dark'];
const failures = [];
mkdirSync(inProject('target/console'), { recursive: true });

// Returns the number of visible controls that the Tab key does not reach.
async function unreachable({ page }) {
  const count = await page.evaluate(() => {
    const all = document.querySelectorAll('a, button:enabled, input:not([type=radio]), input:checked, select, textarea');
    // The rows of a tail are replaced too quickly.
    window.pending = new Set([...all].filter((control) => control.checkVisibility() && !control.closest('.live-requests tbody')));
    document.onkeyup = () => window.pending.delete(document.activeElement);
    return document.querySelectorAll('a, button, input, select, textarea, [tabindex]').length;
  });
  for (let presses = 0; presses < 2 * count + 6 && (await page.evaluate(() => window.pending.size)); presses++) await page.keyboard.press('Tab');
  return page.evaluate(() => (document.activeElement.blur(), [...window.pending].filter((control) => control.isConnected).length));
}

async function check(view, name, fragment, prepare) {
  if (!new RegExp(process.env.VIEWS ?? '').test(name)) return;
  if (fragment !== null) await view.go(fragment);
  await prepare?.();
  for (const look of LOOKS) {
    const [width, scheme] = look.split('-');
    await view.look(Number(width), scheme);
    await view.settle();
    await view.screenshot(inProject(`target/console/${name}-${look}.png`));
    failures.push(...(await view.violations()).map((violation) => `${name}, ${look}: ${violation}`));
  }
  await view.look(1440, 'light');
  if (await unreachable(view)) failures.push(`${name}: the keyboard does not reach every control`);
}

const [node] = (await startCluster({ count: 1 })).values();
const fresh = await Console.open(await underPrefix(admin(1), '/edge'));
await check(fresh, 'empty', '', () => fresh.shows('Add your first route'));
const proxies = [2, 3, 4].map((id) => {
  writeNode(id, { FOUNDERS: 1, EPHEMERAL: 1 });
  return startNode(id);
});
raftgate(admin(1), 'route', 'set', 'first', '--to', '127.0.0.1:9');
await until('the ephemeral nodes have joined', async () => (await api(admin(1), 'GET /v1/cluster')).members.filter((member) => member.revision).length === 4);
proxies.pop().kill('SIGKILL');
await check(fresh, 'ephemeral', 'nodes', () => fresh.shows('ephemeral', 'unreachable'));
await check(fresh, 'ephemeral-overview', '');
[node, ...proxies].forEach((process) => process.kill('SIGKILL'));
await check(fresh, 'stale', '', () => fresh.shows('This data is from'));
await check(fresh, 'failed', 'audit', () => fresh.shows('could not be loaded'));
await fresh.close();

const demo = await startDemo();
const failing = await until('a route fails', async () => (await api(demo, 'GET /v1/status')).problems.find((problem) => problem.revision && problem.resource));
const view = await Console.open(await underPrefix(demo, '/edge/gateway'));
await check(view, 'routes', 'routes');
await check(view, 'services', 'services');
for (const list of ['grpcroutes', 'policies', 'consumers', 'certificates', 'acmeissuers', 'discoveries', 'nodes', 'audit', 'access', 'advice']) await check(view, list, list);
await check(view, 'policy', 'policies/pay-limit');
await check(view, 'certificate', 'certificates/partners');
await check(view, 'document', 'routes/shop-checkout/document');
await check(view, 'deletion', 'services/catalog/delete');
await check(view, 'new', 'new/services');
await check(view, 'form', 'new/routes', async () => {
  for (const [name, text] of Object.entries({ host: 'api.example.com', path: '/orders', backend: '127.0.0.1:9001' })) await view.fill(`[name=${name}]`, text);
  await view.page.select('[name=access]', 'key');
  await view.shows('Dry run passed');
});
await check(view, 'errors', 'new/policies', async () => {
  await view.fill('textarea', 'kind: Policy\nname: example\nspec:\n  rateLimit:\n    requests: 100\n    per: week\n');
  await view.click('Line 6');
});
await check(view, 'consumer', 'consumers/partner', () => view.shows('just now', 'Usage'));
await check(view, 'failing-service', 'services/checkout-v2', () => view.shows('failing'));
await check(view, 'cached', 'routes/media', () => view.shows('Hit ratio'));
await check(view, 'search', 'search?q=checkout');
await check(view, 'explain', 'explain?url=shop.example.com/catalogue');
await check(view, 'missing', 'routes/none');
await check(view, 'compare', 'history/5..7');
await check(view, 'editor', 'routes/shop-checkout/edit', async () => {
  const text = await (await view.page.waitForSelector('textarea')).evaluate((element) => element.value);
  await view.fill('textarea', text.replace('weight: 50', 'weight: 95').replace('weight: 50', 'weight: 5'));
  await view.shows('Dry run passed');
});
await check(view, 'live', 'live', async () => {
  await view.shows('/pay', 'shop-catalog', ' 500 ');
  await view.click('Pause');
});
await check(view, 'service', 'services/search', () => view.shows('healthy', ' ms'));
await check(view, 'route', 'routes/shop-checkout', () => view.shows('% fail'));
await check(view, 'history', `history/${failing.revision}`, () => view.shows('It harms its requests', '% before'));
await check(view, 'overview', '');

const token = /rgt_\w+/.exec(raftgate(demo, 'access', 'init'))[0];
raftgate(demo, '--token', token, 'account', 'set', 'ci-shop', '--role', 'viewer', '--prefix', 'shop-');
const viewer = /rgt_\w+/.exec(raftgate(demo, '--token', token, 'token', 'create', 'ci-shop'))[0];
await view.shows('Sign in');
await check(view, 'sign-in', null);
await view.signIn(token);
await check(view, 'accounts', 'access', () => view.shows('ci-shop'));
const limited = await Console.open(view.address);
await limited.signIn(viewer);
await check(limited, 'forbidden', 'live', () => limited.shows('may not see this'));

assert.deepEqual(failures, []);
finish();
