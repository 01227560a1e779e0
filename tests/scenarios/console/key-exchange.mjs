// Shows that Chromium and a listener with default settings agree on the post-quantum key exchange.
import assert from 'node:assert/strict';
import { execFileSync } from 'node:child_process';

import { Console, finish } from './support/browser.mjs';
import { admin, raftgate, serve, startCluster } from './support/cluster.mjs';

await startCluster({ count: 1, adminKeys: () => '[[listener]]\nname = "secure"\naddress = "127.0.1.1:8443"\ntls = true' });
execFileSync('openssl', 'req -x509 -nodes -newkey rsa:2048 -subj /CN=shop -keyout key.pem -out cert.pem'.split(' '), { stdio: 'pipe' });
raftgate(admin(1), 'certificate', 'set', 'shop', '--cert', 'cert.pem', '--key', 'key.pem', '--default');
raftgate(admin(1), 'route', 'set', 'shop', '--to', await serve((request, response) => response.end('shop')), '--wait');

const { page } = await Console.open(admin(1));
const tab = await page.browserContext().newPage();
const session = await tab.createCDPSession();
await session.send('Security.setIgnoreCertificateErrors', { ignore: true });
await session.send('Network.enable');
const received = new Promise((resolve) => session.once('Network.responseReceived', resolve));
await tab.goto('https://127.0.1.1:8443/');
const { status, securityDetails } = (await received).response;
assert.deepEqual([status, securityDetails.keyExchangeGroup], [200, 'X25519MLKEM768']);
finish();
