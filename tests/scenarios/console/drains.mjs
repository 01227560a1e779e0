// Drains an endpoint that has an open request, and resumes it. Then drains one that has a WebSocket, and leaves the page.
import assert from 'node:assert/strict';
import { createHash } from 'node:crypto';
import { once } from 'node:events';
import http from 'node:http';

import { Console, finish } from './support/browser.mjs';
import { admin, api, proxy, request, serve, startNode, until, writeNode } from './support/cluster.mjs';

const held = [];
const slow = await serve((_, response) => held.push(response));
const quick = await serve((_, response) => response.end());
writeNode(1, { FOUNDERS: 1 });
startNode(1);
await until('the node is ready', async () => (await fetch(`${admin(1)}/readyz/control`)).ok);
const put = (path, spec) => api(admin(1), `PUT /v1/${path}?wait=live`, spec);
await put('services/shop', { endpoints: [slow] });
await put('routes/shop', { rules: [{ backendRefs: ['shop'] }] });
const view = await Console.open(admin(1));
const open = request(proxy(1), 'shop.test', '/');
await until('the request arrives', () => held.length);
await put('services/shop', { endpoints: [slow, quick] });

await view.go('services/shop');
await view.shows('1 request');
await view.click('Drain', 'tbody tr:first-child');
await view.shows('It is still draining');
assert.deepEqual(await view.violations(), []);
if (process.env.PICTURES) await view.screenshot(`${process.env.PICTURES}/drain.png`);
await view.page.reload();
await view.shows('It is still draining');
held[0].end();
assert.equal(await open, 200);
await view.shows('you can stop it');
for (let count = 0; count < 4; count++) assert.equal(await request(proxy(1), 'shop.test', '/'), 200);
await view.click('Resume');
await until('no mark', async () => !(await api(admin(1), 'GET /v1/services/shop/endpoints')).marks.length);

const chat = http.createServer().listen(0, '127.0.0.1');
await once(chat, 'listening');
let connections = 0;
chat.on('upgrade', ({ headers }, socket) => {
  const accept = createHash('sha1').update(`${headers['sec-websocket-key']}258EAFA5-E914-47DA-95CA-C5AB0DC85B11`).digest('base64');
  socket.write(`HTTP/1.1 101 Switching\r\nConnection: upgrade\r\nUpgrade: websocket\r\nSec-WebSocket-Accept: ${accept}\r\n\r\n`);
  connections++;
  socket.on('error', () => {}).on('end', () => socket.destroy()).on('close', () => connections--).resume();
});
const endpoints = [`127.0.0.1:${chat.address().port}`];
await put('services/shop', { endpoints });
// One round closes only the first WebSockets, because a drain spreads them over two seconds.
for (let count = 0; count < 10; count++) {
  const headers = { connection: 'upgrade', upgrade: 'websocket', 'sec-websocket-version': 13, 'sec-websocket-key': 'dGhlIHNhbXBsZSBub25jZQ==' };
  const [, socket] = await once(http.get(proxy(1), { headers }), 'upgrade');
  socket.on('error', () => {}).on('data', () => socket.destroy());
}
await put('services/shop', { endpoints: [...endpoints, quick] });
await view.shows('10 WebSockets');
await view.page.evaluate(() => [...document.querySelectorAll('tbody tr')].find((row) => row.innerText.includes('WebSockets')).querySelector('button').click());
await until('the mark', async () => (await api(admin(1), 'GET /v1/services/shop/endpoints')).marks.length);
await view.close();
await until('the backend has no connection', () => connections === 0);
const other = await Console.open(admin(1));
await other.go('services/shop');
await other.shows('you can stop it');
finish();
