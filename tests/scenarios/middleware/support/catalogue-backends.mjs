// The backends of the scenario `catalogue`, as a worker that posts their addresses. In the clients' busy thread they accept connections too slowly.
import { once } from 'node:events';
import http from 'node:http';
import http2 from 'node:http2';
import { setTimeout } from 'node:timers/promises';
import { parentPort } from 'node:worker_threads';

import { require } from './helpers.mjs';

const { WebSocketServer } = require('ws');
const ignore = () => {};

async function listen(server) {
  await once(server.listen(0, '127.0.0.1'), 'listening');
  return `127.0.0.1:${server.address().port}`;
}

// The share of each tenant's requests that fail.
const failing = new Map();
parentPort.on('message', ([tenant, share]) => failing.set(tenant, share));

function startApi({ delay = 0, resets = false, isCold = false, fails = /^$/ } = {}) {
  const starts = {};
  const server = http.createServer(async ({ url, headers, method }, response) => {
    await setTimeout(isCold && Date.now() < (starts[headers['x-tenant']] ??= Date.now()) + 2000 ? 900 : delay);
    if (fails.test(method)) return response.writeHead(500).end();
    if (url === '/health') return response.end();
    if (!headers['x-tenant'] || !headers.host.includes('.test')) return response.writeHead(400).end();
    if (url === '/v1/events') return response.writeHead(200, { 'content-type': 'text/event-stream' }).write('data: 1\n\n');
    const status = Math.random() < failing.get(headers['x-tenant']) ? 500 : 200;
    response.writeHead(url.startsWith('/v1/orders') ? status : 404, { 'content-type': 'application/json' }).end('{}');
  });
  new WebSocketServer({ server }).on('connection', (socket, request) => (resets ? setTimeout(100).then(() => request.socket.resetAndDestroy()) : socket.on('error', ignore)));
  return listen(server);
}
parentPort.postMessage({
  API: await startApi(),
  GREEN: await startApi(),
  SLOW: await startApi({ delay: 900 }),
  COLD: await startApi({ isCold: true }),
  BROKEN: await startApi({ fails: /./ }),
  READ_ONLY: await startApi({ fails: /POST/ }),
  RESETTING: await startApi({ resets: true }),
  SITE: await listen(http.createServer((_, response) => response.setHeader('content-type', 'text/html').end('<p>'))),
  GRPC: await listen(http2.createServer((_, response) => response.writeHead(200, { 'content-type': 'application/grpc', 'grpc-status': 0 }).end())),
  DEAD: '127.0.0.1:1',
});
