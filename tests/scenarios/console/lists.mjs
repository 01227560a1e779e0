// Tries the things that fail in the consoles of other gateways: long lists, lost fields, odd names and proxies in front.
import assert from 'node:assert/strict';
import { readFileSync, readdirSync } from 'node:fs';
import { createRequire } from 'node:module';

import { Console, finish } from './support/browser.mjs';
import { admin, api, inProject, proxy, repeat, request, startCluster, until } from './support/cluster.mjs';

await startCluster();
const route = (name, host) => ({ kind: 'Route', name, spec: { hostnames: [host], rules: [{ backendRefs: [{ name: 'none' }] }] } });
await api(admin(1), 'PUT /v1/config?wait=live', { items: Array.from({ length: 250 }, (_, index) => route(`r${1000 + index}`, `h${index}.test`)) });

// The console behind the gateway itself, under a prefix.
await api(admin(1), 'PUT /v1/services/console', { endpoints: [{ address: '127.0.1.2:9081' }], intended: ['own-port'] });
const filters = [{ type: 'URLRewrite', urlRewrite: { path: { type: 'ReplacePrefixMatch', replacePrefixMatch: '/' } } }];
await api(admin(1), 'PUT /v1/routes/console?wait=live', { rules: [{ matches: [{ path: { value: '/ops' } }], filters, backendRefs: [{ name: 'console' }] }] });
const view = await Console.open(`${proxy(1)}/ops`);
assert.match(await (await fetch(`${proxy(1)}/ops`)).text(), /address that ends with a slash/);

// Counts and rows follow changes, all rows can be reached, and a filter stays in place.
const rows = () => view.page.$$eval('tbody tr', (all) => all.length);
await view.go('routes');
await view.shows('Routes 251', 'r1098');
await view.click('Name', 'thead');
await view.click('Name', 'thead');
await until('the sorting includes later pages', async () => (await view.text('tbody td')).trim() === 'r1249' && (await rows()) === 100);
await view.go('routes');
await view.shows('r1000');
await view.click('Show more');
await view.shows('r1198');
await view.click('Show more');
await until('all rows are shown', async () => (await rows()) === 251);
await view.page.type('.filter', 'H24');
await until('the list is filtered', async () => (await rows()) === 11);
await api(admin(3), 'PUT /v1/routes/added', route('', 'h24.example').spec);
await view.shows('Routes 252', 'added');
assert.deepEqual([await rows(), await view.page.evaluate(() => document.activeElement.value)], [12, 'H24']);
await view.page.reload();
await until('the filter survives a reload', async () => (await rows()) === 12);

// The longest name, and names that are also parts of the console's URLs.
for (const name of ['a'.repeat(253), 'new', 'history', 'a.b_c']) {
  await api(admin(1), `PUT /v1/routes/${name}?wait=live`, route('', `${name.slice(0, 9).replace(/\W|_/g, '')}.test`).spec);
  for (const fragment of [`routes/${name}`, `routes?q=${name}`, 'history']) {
    await view.go(fragment);
    await view.shows(name);
    await view.settle();
    assert.deepEqual(await view.violations(), [], fragment);
  }
}
await view.go('routes/%E0%A4%A');
await view.shows('refused the request');

repeat(100, () => request(proxy(2), 'h7.test', '/live'));
await view.go('routes/r1007/live');
await view.shows('GET h7.test/live');

// The editor loses no field of any example in the manual.
const yaml = createRequire(inProject('target/clients/'))('yaml');
const pages = readdirSync(inProject('docs'), { recursive: true }).filter((name) => name.endsWith('.md'));
const blocks = pages.flatMap((name) => [...readFileSync(inProject(`docs/${name}`), 'utf8').matchAll(/```yaml\n(.*?)```/gs)]);
const examples = blocks.flatMap(([, text]) => yaml.parseAllDocuments(text).map((document) => document.toJS())).filter((example) => example?.spec);
const plurals = new Map((await api(admin(1), 'GET /v1/kinds')).items.map((kind) => [kind.name, kind.plural]));
let edited = 0;
// The others refer to files, or make the leader contact a server.
for (const [index, { kind, spec }] of examples.filter((example) => /Route|Service|Policy|Consumer/.test(example.kind)).entries()) {
  const text = JSON.stringify(spec);
  if (/fromFile|fromEnv|\.\.\.|"listeners"|"jwt"|healthCheck|"address":"[a-z]/.test(text)) continue;
  const path = `${plurals.get(kind)}/example-${index}`;
  await api(admin(1), `PUT /v1/${path}?wait=live`, JSON.parse(text.replace(/"(key|username)":"/g, `$&${index}`)));
  await view.go(`${path}/edit`);
  await view.shows(`example-${index}`, 'Nothing would change');
  edited++;
}
console.log(`${edited} examples survive the editor`);
assert.ok(edited > 20);

// Seeded texts: the edits reproduce the target, and a merge has the changes of both sides.
const wrong = await view.page.evaluate(async () => {
  const { edits, merge } = await import('./console/core/lines.js');
  let seed = 1;
  const random = (below) => (seed = (seed * 48271) % 2147483647) % below;
  const lines = () => Array.from({ length: random(12) }, () => 'abcd'[random(4)]);
  for (let round = 0; round < 2000; round++) {
    const [before, after] = [lines(), lines()];
    const applied = edits(before, after).reduceRight((text, edit) => text.toSpliced(edit.start, edit.end - edit.start, ...edit.lines), before);
    const [base, ours] = [before, after].map((text) => text.join('\n'));
    const isMerged = merge(base, ours, base) === ours && merge(base, ours, ours) === ours && merge(`${base}\n1\n2`, `${ours}\n1\n2`, `${base}\n1\n3`) === `${ours}\n1\n3`;
    if (applied.join() !== after.join() || !isMerged) return { before, after };
  }
  return merge('a', 'b', 'c');
});
assert.equal(wrong, null);
finish();
