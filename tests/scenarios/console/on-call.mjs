// Finds a failing endpoint, undoes its cause, creates a route with a key, and revokes the key.
import assert from 'node:assert/strict';
import { exec } from 'node:child_process';
import { createRequire } from 'node:module';
import { promisify } from 'node:util';

import { Console, finish } from './support/browser.mjs';
import { admin, api, inProject, proxy, raftgate, repeat, request, serve, startCluster } from './support/cluster.mjs';

// The backends must keep running during these commands.
const output = async (command) => (await promisify(exec)(command, { timeout: 30_000 })).stdout;

await startCluster();
const good = await serve((_, response) => response.end('ok'));
const bad = await serve((_, response) => response.writeHead(500).end());
const put = (path, spec) => api(admin(1), `PUT /v1/${path}?wait=live`, spec);
const rule = (name, value, backend) => ({ name, matches: [{ path: { value } }], backendRefs: [{ name: backend }] });
const shop = (backend) => ({ hostnames: ['shop.test'], policies: ['limit'], rules: [rule('read', '/read', 'v1'), rule('pay', '/pay', backend)] });
await put('services/v1', { endpoints: [{ address: good }] });
await put('services/v2', { endpoints: [{ address: good }, { address: bad }], loadBalancing: { policy: 'RoundRobin' } });
await put('services/none', { endpoints: [] });
await put('policies/limit', { rateLimit: { requests: 500, per: '1s' } });
await put('routes/shop', shop('v1'));
await put('routes/empty', { hostnames: ['empty.test'], rules: [rule('all', '/', 'none')] });
const { revision } = await put('routes/shop', shop('v2'));
for (const id of [1, 2, 3]) repeat(100, () => request(proxy(id), 'shop.test', '/pay/<script>alert(1)</script>?secret'));
await request(proxy(3), 'empty.test', '/');

const view = await Console.open(admin(2));
await view.click('Show errors');
await view.shows('500 per 1s by address', 'Rule pay of this route handles it', 'Backend', 'GET shop.test/pay/%3Cscript%3E');
assert.deepEqual([view.clicks, await view.page.$$eval('.box.bad code[title^="127"]', (all) => all.map((it) => it.innerText))], [1, [bad]]);
assert.equal(await view.page.$('main script'), null);
assert.deepEqual(await view.violations(), []);
await view.go('services/none');
await view.shows('503', 'Gateway', 'no endpoints');

const described = raftgate(admin(3), 'describe', 'route', 'shop');
for (const line of [`v2 +${bad} +in use +(-|\\d+ requests?) +\\S+ +100.0% +\\S+ms`, `v2 +${good} +in use +(-|\\d+ requests?) +\\S+ +0.0%`, '500 +\\d+ +backend +shop +pay +v2', 'GET shop.test/pay/%3Cscript%3E']) assert.match(described, new RegExp(line));
assert.doesNotMatch(described, /secret/);
assert.throws(() => raftgate(admin(1), 'status', '--check'), /the cluster has a problem/);
const lines = (await output(`${process.env.PROGRAM} --server ${admin(1)} tail --status 5xx --limit 2`)).split('\n');
assert.ok(lines.every((line) => [...line].length <= 80) && lines[2].includes(bad), lines.join('\n'));

// The button for the undo needs no scrolling, and the problem then stops being red.
await view.go('');
await view.click('Review the change');
await view.shows('Dry run passed');
for (const width of [390, 1440]) {
  await view.look(width, 'light');
  assert.ok(await view.page.$eval('button[form=go-back]', (button) => button.getBoundingClientRect().bottom <= innerHeight));
}
await view.click(`Undo ${revision}`);
await view.shows('is live on all nodes');
await view.shows('No harm in');
await view.go('');
await view.shows('Route shop is recovering');
assert.doesNotMatch(await view.text(), /Review the change/);
raftgate(admin(1), 'status', '--check');

await view.go('routes');
await view.click('New route');
for (const [name, text] of Object.entries({ host: 'api.test', path: 'v1', backend: good })) await view.fill(`[name=${name}]`, text);
await view.page.select('[name=access]', 'key');
await view.shows('4 created');
assert.deepEqual(await view.violations(), []);
const shown = createRequire(inProject('target/clients/'))('yaml').parseAllDocuments(await view.page.$eval('.document', (it) => it.innerText));
assert.deepEqual(shown.map((it) => it.toJS().kind), ['Route', 'Service', 'Policy', 'Consumer']);
await view.click('Create the route');
await view.shows(`Revision ${revision + 2} is live`, 'shown only once');
const first = await view.text('.new-key');
assert.match(await output(await view.text('pre.command:not(.new-key)')), /200 OK/);
const statusWith = (key) => request(proxy(1), 'api.test', '/v1', { 'x-api-key': key });
assert.equal(await statusWith('none'), 401);

await view.go('routes?sort=-Name');
await view.shows('Restricted api-v1', 'Open limit');
const names = () => view.page.$$eval('tbody td:first-child', (all) => all.map((it) => it.innerText.trim()));
assert.deepEqual(await names(), ['shop', 'empty', 'api-v1']);
await view.click('Policies', 'thead');
assert.equal((await names())[0], 'api-v1');

await view.go('consumers/api-v1');
await view.shows('key-1 just now – 1');
await view.click('Generate a key');
await view.shows('shown only once', 'key-2 not since');
const second = await view.text('.new-key');
await view.click('Revoke…');
await view.click('Revoke key-1');
await view.shows('revoked');
assert.deepEqual([await statusWith(first), await statusWith(second)], [401, 200]);

await view.go('new/routes');
for (const [name, text] of Object.entries({ host: 'secure.test', backend: 'v1', name: 'shop' })) await view.fill(`[name=${name}]`, text);
await view.shows('shop already exists');
await view.fill('[name=name]', 'My Route');
await view.shows('Name: ');
await view.fill('[name=name]', 'secure');
await view.fill('[name=host]', 'empty.test');
await view.shows('Another route already serves');
await view.fill('[name=host]', 'secure.test');
await view.page.select('[name=https]', ' required');
await view.click('Create the route');
await view.shows('Route secure is created');
assert.equal(await request(proxy(1), 'secure.test', '/'), 308);

// The editor finds the line of an error, and describes the field there. Adjacent cases differ in their line, so that no click hits a stale error.
await view.go('new/routes?yaml=1');
for (const [text, line, help] of [
  ['rules:\n  - name: a\n  -   name: b\n      timeouts:\n        request: soon', 8, 'spec.rules.timeouts.request'],
  ['hostnames:\n  - a.test\n  - "*"\n  rules: [{}]', 6, 'spec.hostnames'],
  ['rules: [{}]\n  hostname: a.test', 5, 'Fields:'],
  ['rules: [\n    {name: a,\n     backendRefs: [{name: v1, weight: x}]}]', 6, 'spec.rules'],
]) {
  await view.fill('textarea', `kind: Route\nname: a\nspec:\n  ${text}`);
  await view.click(`Line ${line}`);
  await view.shows(help);
}
await view.fill('textarea', 'kind: Route\nname: a\nspec:\n  rules: a: b\n');
await view.shows('Line 4');
await view.fill('textarea', '{"kind": "Route", "name": "a", "spec": {"hostnames": ["a.test"]}}');
await view.shows('1 created');
await view.fill('textarea', 'kind: Route\nname: a\nspec: {hostnames: [a.test]}\n---\nkind: Service\nname: a\nspec: {endpoints: []}');
await view.shows('2 created');

await view.go('nodes');
await view.shows('MiB', 'GiB', 'Uptime');
finish();
