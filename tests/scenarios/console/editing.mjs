// Uses the console on three nodes: creates, edits, meets a conflict, undoes, rolls back, and sees markup as text.
import assert from 'node:assert/strict';
import { exec } from 'node:child_process';
import { promisify } from 'node:util';

import { Console, finish } from './support/browser.mjs';
import { admin, api, proxy, repeat, request, serve, startCluster, underPrefix, until } from './support/cluster.mjs';

const MARKUP = `<img src=//x.test/ onerror=alert(1)>'"é$(id)`;

await startCluster();
const good = await serve((_, response) => response.end());
const bad = await serve((_, response) => response.writeHead(500).end());
const view = await Console.open(await underPrefix(admin(2), '/a/b'));
const stored = async () => (await api(admin(3), 'GET /v1/routes/app')).spec;
const editorText = () => view.page.$eval('textarea', (element) => element.value);

async function assertServed(path, status) {
  for (const id of [1, 2, 3]) assert.equal(await request(proxy(id), 'app.test', path), status, `${path} on node ${id}`);
}

// Runs the command that a button copies.
async function runCopied(label) {
  await view.click(label);
  await view.shows('Copied');
  const command = await view.page.evaluate(() => navigator.clipboard.readText());
  await promisify(exec)(command.replace('raftgate', process.env.PROGRAM));
}

async function edit(from, to) {
  await view.click('Edit');
  await view.page.waitForSelector('textarea');
  await view.fill('textarea', (await editorText()).replace(from, to));
}

await view.shows('Add your first route');
await view.go('new/services');
await view.fill('textarea', `kind: Service\nname: good\nspec:\n  endpoint: []\n`);
await view.shows('/endpoint', 'Dry run failed');
await view.fill('textarea', `kind: Service\nname: good\nspec:\n  endpoints: [{address: "${good}"}]\n`);
await view.click('Apply');
await view.shows('Revision 1 is live on all nodes');
await view.go('new/routes?yaml=1');
await view.fill('textarea', 'kind: Route\nname: app\nspec:\n  hostnames: [app.test]\n  rules: [{matches: [{path: {value: /one}}], backendRefs: [{name: good}]}]');
await view.click('Apply');
await view.shows('Revision 2 is live on all nodes');
await assertServed('/one', 200);

// A conflict loses neither change, and polling keeps the cursor.
await edit('/one', '/two');
await view.shows('Dry run passed');
await view.page.$eval('textarea', (element) => element.setSelectionRange(3, 7));
await api(admin(1), 'PUT /v1/routes/app?wait=live', { ...(await stored()), hostnames: ['app.test', 'other.test'] });
await view.shows('Revision 3 changed this resource while you were editing', 'other.test');
assert.deepEqual(await view.page.evaluate(() => [document.activeElement.selectionStart, document.activeElement.selectionEnd]), [3, 7]);
await view.click('Merge');
await view.fill('.field input', MARKUP);
await view.click('Apply');
await view.shows('Revision 4 is live on all nodes');
assert.deepEqual((await stored()).hostnames, ['app.test', 'other.test']);
await assertServed('/two', 200);

// The reason for a 404.
await view.page.keyboard.press('/');
await view.page.keyboard.type('http://app.test/one?key=secret\n');
await view.shows('It gets 404', 'the closest is PathPrefix /two of route app');
assert.doesNotMatch(view.page.url(), /secret/);

// The change that made a route fail, and its undo.
await api(admin(1), 'PUT /v1/services/bad', { endpoints: [{ address: bad }] });
await view.go('routes/app');
await edit('name: good', 'name: bad');
await runCopied('Copy as command');
await view.click('Discard');
await view.go('');
repeat(100, () => request(proxy(3), 'app.test', '/two'));
view.clicks = 0;
await view.click('Review the change');
await view.shows('Revision 6 ·', 'name: bad');
await view.click('Undo 6');
await view.shows('Revision 7 is live on all nodes');
assert.equal(view.clicks, 2);
await assertServed('/two', 200);

await view.go('history/3');
await view.shows('Its resources have changed since');
await view.click('Roll everything back to 2');
await view.shows('After the rollback', 'other.test');
await api(admin(1), 'PUT /v1/services/late', { endpoints: [] });
await view.shows('would now also undo revision 8');
await view.click('Include it');
await view.shows('2 deleted');
await view.click('Roll back to 2');
await view.shows('Revision 9 is live on all nodes');
await assertServed('/one', 200);

// Markup in fields, messages, paths and the URL.
const header = { name: 'x-note', value: MARKUP.replace('é', '') };
const rule = { matches: [{ path: { type: 'RegularExpression', value: '/<img src=x onerror=alert.1.>' } }], backendRefs: [{ name: 'good' }] };
const filters = [{ type: 'RequestHeaderModifier', requestHeaderModifier: { set: [header] } }];
await api(admin(1), 'PUT /v1/routes/markup', { hostnames: ['markup.test'], rules: [{ ...rule, filters }] });
await api(admin(1), 'PUT /v1/policies/markup', { respond: { statusCode: 503, body: MARKUP } });
repeat(100, () => request(proxy(1), 'app.test', '/<img/src=x/onerror=alert(1)>'));
for (const [fragment, text] of [
  ['history/4', MARKUP],
  ['history/10', '<img src=//x.test/'],
  ['audit', MARKUP],
  ['routes', '<img src=x'],
  ['routes/markup', '<img src=x'],
  ['policies/markup', '<img src=//x.test/'],
  ['live?status=4xx', 'onerror=alert(1)'],
  [`search?q=${encodeURIComponent('<img')}`, '/respond/body'],
  [`routes/${encodeURIComponent(MARKUP)}`, MARKUP],
  [`explain?url=${encodeURIComponent('markup.test/<b>')}`, '<img src=x'],
]) {
  await view.go(fragment);
  await view.shows(text);
  assert.equal(await view.page.$('main :is(img, script, b)'), null, fragment);
}

await view.go('policies/markup/document');
await view.click('Delete');
await view.click('Delete markup');
await until('the policy is deleted', async () => !(await api(admin(3), 'GET /v1/policies')).items.length);
await view.go('');
await view.settle();
assert.deepEqual(await view.violations(), []);
finish();
