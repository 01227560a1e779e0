// Checks the console against the types of the admin API, and its size.
import assert from 'node:assert/strict';
import { execFileSync } from 'node:child_process';
import { readFileSync, readdirSync } from 'node:fs';
import { createRequire } from 'node:module';

import { admin, inProject, startCluster } from './support/cluster.mjs';

const run = (tool, ...words) => execFileSync(inProject(`target/clients/node_modules/.bin/${tool}`), words, { stdio: 'inherit' });

await startCluster({ count: 1 });
run('openapi-typescript', `${admin(1)}/openapi.json`, '--output', inProject('target/console/openapi.d.ts'));
run('tsc', '--project', inProject('src/admin/src/console'));

const web = inProject('src/admin/src/console/web');
const typescript = createRequire(inProject('target/clients/'))('typescript');
const code = (text) => typescript.transpile(text, { target: 'esnext', removeComments: true }).replace(/\s+/g, '');
let bytes = 0;
for (const name of readdirSync(web, { recursive: true }).filter((name) => name.includes('.'))) {
  const response = await fetch(`${admin(1)}/${name === 'index.html' ? '' : `console/${name}`}`);
  assert.equal(response.status, 200, name);
  const served = await response.text();
  bytes += Buffer.byteLength(served);
  // The program has removed the comments, and nothing else.
  if (name.endsWith('.js')) assert.equal(code(served), code(readFileSync(`${web}/${name}`, 'utf8')), name);
}
console.log(`the console has ${bytes} bytes`);
assert.ok(bytes < 300_000);
process.exit(0);
