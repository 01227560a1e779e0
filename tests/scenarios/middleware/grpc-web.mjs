// The official gRPC-Web client in Chromium calls a gRPC server from another origin, by docs/guides/grpc-web.md.
import assert from 'node:assert/strict';
import { promisify } from 'node:util';

import { browser } from '../console/support/browser.mjs';
import { proxy, serve, startCluster } from '../console/support/cluster.mjs';
import { apply, require, resourcesIn } from './support/helpers.mjs';

const grpc = require('@grpc/grpc-js');
const server = new grpc.Server({ 'grpc.default_compression_algorithm': grpc.compressionAlgorithms.gzip });
let watcher;
server.register('/shop.Cart/Add', ({ request }, done) => done(request === 'bad' ? { code: 9, details: 'é 100%' } : null, request), Buffer.from, String, 'unary');
server.register('/shop.Cart/Watch', (call) => (watcher = call).write('first'), Buffer.from, String, 'serverStream');
const port = await promisify(server.bindAsync).call(server, '127.0.0.1:0', grpc.ServerCredentials.createInsecure());
const origin = `http://${await serve((_, response) => response.setHeader('content-type', 'text/html').end('<script>module = {exports: {}}; exports = module.exports</script>'))}`;
await startCluster({ count: 1 });
const resources = resourcesIn('grpc-web.md');
resources[0].spec.endpoints = [`127.0.0.1:${port}`];
resources[1].spec = { cors: { allowOrigins: [origin] }, rateLimit: { requests: 5, per: '1h' } };
apply(resources);

const page = await browser.newPage();
await page.goto(origin);
await page.addScriptTag({ path: require.resolve('grpc-web') });
// The stream goes on only once the page has its first message.
await page.exposeFunction('received', (text) => (text === 'first' ? watcher.write('x'.repeat(100_001)) : watcher.end()) && null);
const results = await page.evaluate(async (base) => {
  const { GrpcWebClientBase, MethodDescriptor } = globalThis.module.exports;
  const method = new MethodDescriptor('', 'unary', Object, Object, (text) => new TextEncoder().encode(text), (bytes) => new TextDecoder().decode(bytes));
  const add = (format, text) => new Promise((done) => new GrpcWebClientBase({ format }).rpcCall(`${base}/Add`, text, {}, method, (error, reply) => done(error?.code ?? reply)));
  const lengths = [];
  const stream = new GrpcWebClientBase({ format: 'text' }).serverStreaming(`${base}/Watch`, 'all', {}, method).on('data', (text) => lengths.push(text.length) && globalThis.received(text));
  const { code } = await new Promise((done) => stream.on('status', done).on('error', done));
  return [code, lengths, await add('text', 'a'), await add('binary', 'b'), await add('text', 'bad'), await add('binary', 'bad'), await add('text', 'late')];
}, `${proxy(1)}/shop.Cart`);
assert.deepEqual(results, [0, [5, 100_001], 'a', 'b', 9, 9, 8]);
process.exit(0);
