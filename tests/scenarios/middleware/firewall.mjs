// Runs the manual's firewall with Coraza. `.ci/long` builds the service.
import assert from 'node:assert/strict';
import { spawn } from 'node:child_process';

import { inProject, startCluster, until } from '../console/support/cluster.mjs';
import { apply, resourcesIn, route, service, startEcho, statusOf } from './support/helpers.mjs';

const firewall = spawn(inProject('target/firewall/firewall'), ['127.0.0.1:9500'], { stdio: 'inherit' });
await startCluster({ count: 1 });
const recipe = resourcesIn('script-recipes.md').find((it) => it.name === 'firewall');
apply([service('echo', await startEcho()), service('firewall', '127.0.0.1:9500'), recipe, route('form', ['firewall'], 'echo')]);
const post = (body) => statusOf(1, '/form', { body, headers: { 'content-type': 'application/x-www-form-urlencoded' } });
await until('the firewall allows a request', async () => (await post('name=ada')) === 200);
assert.equal(await post('name=a%3B+DROP+TABLE+users'), 403);
firewall.kill();
await until('requests are refused without the firewall', async () => (await post('name=ada')) === 503);
process.exit(0);
