// Checks the console against the types of the admin API, and its size.
import assert from 'node:assert/strict';
import { execFileSync } from 'node:child_process';
import { readdirSync, statSync } from 'node:fs';

import { admin, inProject, startCluster } from './support/cluster.mjs';

const run = (tool, ...words) => execFileSync(inProject(`target/clients/node_modules/.bin/${tool}`), words, { stdio: 'inherit' });

await startCluster({ count: 1 });
run('openapi-typescript', `${admin(1)}/openapi.json`, '--output', inProject('target/console/openapi.d.ts'));
run('tsc', '--project', inProject('src/admin/src/console'));

const web = inProject('src/admin/src/console/web');
const files = readdirSync(web, { recursive: true }).map((name) => statSync(`${web}/${name}`));
const bytes = files.filter((file) => file.isFile()).reduce((sum, file) => sum + file.size, 0);
console.log(`the console has ${bytes} bytes`);
assert.ok(bytes < 300_000);
process.exit(0);
