// Shows a UDP route, and its open flow at the service's endpoint.
import assert from 'node:assert/strict';
import { createSocket } from 'node:dgram';
import { once } from 'node:events';
import { appendFileSync } from 'node:fs';

import { Console, finish } from './support/browser.mjs';
import { admin, api, startNode, until, writeNode } from './support/cluster.mjs';

const echo = createSocket('udp4').on('message', (data, sender) => echo.send(data, sender.port, sender.address));
await once(echo.bind(0, '127.0.0.1'), 'listening');
writeNode(1, { FOUNDERS: 1 });
appendFileSync('node1.toml', '\n[[listener]]\nname = "dns"\naddress = "127.0.1.1:5353"\nprotocol = "udp"\n');
startNode(1);
await until('the node is ready', async () => (await fetch(`${admin(1)}/readyz/control`)).ok);
const put = (path, spec) => api(admin(1), `PUT /v1/${path}?wait=live`, spec);
await put('services/resolver', { protocol: 'udp', endpoints: [`127.0.0.1:${echo.address().port}`] });
await put('udproutes/dns', { listeners: ['dns'], rules: [{ backendRefs: ['resolver'] }] });
const client = createSocket('udp4');
client.send('query', 5353, '127.0.1.1');
await once(client, 'message', { signal: AbortSignal.timeout(60_000) });

const view = await Console.open(admin(1));
for (const [page, text] of [['udproutes/dns', 'resolver'], ['services/resolver', '1 connection']]) {
  await view.go(page);
  await view.shows(text);
  assert.deepEqual(await view.violations(), []);
  if (process.env.PICTURES) await view.screenshot(`${process.env.PICTURES}/${page.split('/')[0]}.png`);
}
finish();
