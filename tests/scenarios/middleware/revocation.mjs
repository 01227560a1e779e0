// Opens 5,000 WebSockets with five keys, and revokes one. It also prints the memory of an idle WebSocket.
import assert from 'node:assert/strict';
import { once } from 'node:events';
import { readFileSync } from 'node:fs';
import { setTimeout } from 'node:timers/promises';

import { proxy, startCluster, until } from '../console/support/cluster.mjs';
import { apply, policy, require, route, service, succeeds } from './support/helpers.mjs';

const [COUNT, WARM_UP] = [5000, 500];
const { WebSocket, WebSocketServer } = require('ws');
const backend = new WebSocketServer({ host: '127.0.0.1', port: 0 });
await once(backend, 'listening');
const node = (await startCluster({ count: 1 })).get(1);
apply([service('chat', `127.0.0.1:${backend.address().port}`), policy('keys', { authentication: { apiKey: {} } }), route('chat', ['keys'], 'chat')]);
const keys = ['ada', 'ada', 'bob', 'bob', 'carol'].map((name) => /rg_\S+/.exec(succeeds(`consumer key ${name}`))[0]);

const [sockets, closed] = [[], []];
// Returns the node's memory in KiB once this many WebSockets are idle.
async function memoryWith(count) {
  while (sockets.length < count) {
    const key = sockets.length % keys.length;
    sockets.push(new WebSocket(`${proxy(1)}/chat`, { headers: { 'x-api-key': keys[key] } }).on('close', (code) => closed.push([key, code])));
    await once(sockets.at(-1), 'open');
  }
  await setTimeout(3000);
  return Number(/RssAnon:\s*(\d+)/.exec(readFileSync(`/proc/${node.pid}/status`, 'utf8'))[1]);
}
const base = await memoryWith(WARM_UP);
console.log(`${(((await memoryWith(COUNT)) - base) / (COUNT - WARM_UP)).toFixed(2)} KiB for each idle WebSocket`);

const start = Date.now();
succeeds('consumer revoke ada key-2');
await until('a fifth has closed', () => closed.length >= COUNT / 5 && backend.clients.size === COUNT - closed.length, 20);
console.log(`${closed.length} closed within ${Date.now() - start} ms`);
await Promise.all(sockets.filter((_, index) => index % keys.length !== 1).map((socket) => (socket.ping(), once(socket, 'pong'))));
assert.deepEqual(closed, Array(COUNT / 5).fill([1, 1008]));
process.exit(0);
