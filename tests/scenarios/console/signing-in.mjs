// Signs in with different roles, creates and revokes a token, and checks a node without the console.
import assert from 'node:assert/strict';

import { Console, finish } from './support/browser.mjs';
import { admin, api, raftgate, startCluster, underPrefix } from './support/cluster.mjs';

await startCluster({ adminKeys: (id) => (id === 3 ? 'console = false' : '') });
assert.equal((await fetch(admin(3))).status, 404);
assert.equal((await fetch(`${admin(3)}/console/main.js`)).status, 404);
for (const name of ['shop-web', 'bank-web']) await api(admin(1), `PUT /v1/services/${name}`, { endpoints: [{ address: '127.0.0.1:1' }] });
const token = /rgt_\w+/.exec(raftgate(admin(1), 'access', 'init'))[0];
raftgate(admin(1), '--token', token, 'account', 'set', 'shop', '--role', 'viewer', '--prefix', 'shop-');

const view = await Console.open(admin(1));
await view.signIn('wrong');
await view.page.waitForSelector('[role=alert] .banner');
await view.signIn('tökén');
await view.shows('visible ASCII');
await view.signIn(` Bearer ${token} `);
await view.shows('Role: admin');
await view.go('access');
await view.page.reload();
await view.click('New token', 'tbody tr:last-child');
await view.shows('shown only once');
const created = /rgt_\w+/.exec(await view.text())[0];
assert.deepEqual(await view.page.evaluate(() => [document.cookie, localStorage.length, location.href.includes('rgt_')]), ['', 0, false]);

const team = await Console.open(await underPrefix(admin(2), '/gateway'));
await team.signIn(created);
for (const fragment of ['', 'services', 'history', 'search?q=web', 'services/shop-web']) {
  await team.go(fragment);
  await team.shows('shop-web', 'Role: viewer');
  assert.doesNotMatch(await team.text(), /bank|Edit|New service|Undo \d/, fragment);
}
for (const fragment of ['audit', 'live', 'services/bank-web']) {
  await team.go(fragment);
  await team.shows('Your account may not see this');
}

await view.click('Revoke', 'tbody tr:last-child');
await view.click('Revoke permanently');
await team.shows('Sign in', 'was revoked');
await view.page.click('[aria-label="Sign out"]');
await view.shows('Sign in with a token');
finish();
