// Creates an invitation on the page of nodes, which then shows the new node as a spare with its backup.
import assert from 'node:assert/strict';
import { execFileSync } from 'node:child_process';
import { readFileSync, writeFileSync } from 'node:fs';

import { Console, finish } from './support/browser.mjs';
import { admin, startNode, until } from './support/cluster.mjs';

const run = (line) => execFileSync(process.env.PROGRAM, line.split(' '), { encoding: 'utf8', stdio: 'pipe' }).trim();
function setUp(id, command) {
  run(`cluster ${command} --host 127.0.1.${id} --address 127.0.1.${id}:8081 --dir machine${id}`);
  writeFileSync(`node${id}.toml`, readFileSync(`machine${id}/node.toml`));
  startNode(id);
}

setUp(1, 'create');
const token = await until('a token', () => run('token create admin --node-config node1.toml'));
run('route set shop --to 127.0.0.1:9001 --node-config node1.toml');
const view = await Console.open(admin(1).replace('http:', 'https:'));
await view.signIn(token);
await view.go('nodes');
await view.click('Create invitation');
await view.shows('raftgate cluster join rgi_');
setUp(2, `join ${/rgi_\S+/.exec(await view.text())[0]}`);
await view.shows('spare', 'goal of 3');
await until('both backups are shown', async () => (await view.text('table')).match(/ago|now/g).length === 2);
assert.deepEqual(await view.violations(), []);
finish();
