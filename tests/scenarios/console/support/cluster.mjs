// Starts nodes, backends and the demo for the scenarios. Node N listens on 127.0.1.N.
import { execFileSync, spawn } from 'node:child_process';
import { once } from 'node:events';
import { openSync } from 'node:fs';
import http from 'node:http';
import { createInterface } from 'node:readline';
import { setTimeout } from 'node:timers/promises';
import { fileURLToPath } from 'node:url';

export const inProject = (path) => fileURLToPath(new URL(`../../../../${path}`, import.meta.url));
export const admin = (id) => `http://127.0.1.${id}:9081`;
export const proxy = (id) => `http://127.0.1.${id}:8081`;
// The group of a node's process, by which a firewall rule can tell its connections from the others'.
export const groupOf = (id) => 60000 + id;

// Polls `condition` until it returns a true value.
export async function until(description, condition, seconds = 60) {
  const deadline = Date.now() + 1000 * seconds;
  for (;;) {
    let failure = '';
    try {
      const value = await condition();
      if (value) return value;
    } catch (error) {
      failure = `: ${error.message}`;
    }
    if (Date.now() > deadline) throw new Error(`not within ${seconds} s: ${description}${failure}`);
    await setTimeout(100);
  }
}

export const raftgate = (server, ...words) => execFileSync(process.env.PROGRAM, ['--server', server, ...words], { encoding: 'utf8', stdio: 'pipe' });

export async function api(server, call, body, headers = {}) {
  const [method, path] = call.split(' ');
  const response = await fetch(server + path, { method, body: body && JSON.stringify(body), headers: { 'content-type': 'application/json', ...headers } });
  if (!response.ok) throw new Error(`${call}: ${await response.text()}`);
  return response.json();
}

// Writes a node's configuration. tests/cluster.sh describes the settings.
export function writeNode(id, settings) {
  const env = { ...process.env, CLUSTER_KEYS: `name = "test"\n${process.env.CLUSTER_KEYS ?? ''}`, ...settings };
  execFileSync('bash', ['-c', '. "$0" && write_node "$1"', inProject('tests/cluster.sh'), String(id)], { env });
}

export function startNode(id) {
  const stdio = ['ignore', 'ignore', openSync(`node${id}.log`, 'a')];
  return spawn(process.env.PROGRAM, ['serve', '--config', `node${id}.toml`], { stdio, gid: groupOf(id) });
}

export async function startCluster({ count = 3, adminKeys = () => '' } = {}) {
  const ids = Array.from({ length: count }, (_, index) => index + 1);
  const nodes = new Map();
  for (const id of ids) {
    writeNode(id, { FOUNDERS: count, ADMIN_KEYS: adminKeys(id), LISTENER_KEYS: 'name = "public"' });
    nodes.set(id, startNode(id));
  }
  for (const id of ids) await until(`node ${id} is ready`, async () => (await fetch(`${admin(id)}/readyz/control`)).ok);
  return nodes;
}

// Starts `demo --traffic`, and returns the console's address.
export async function startDemo() {
  const demo = spawn(process.env.PROGRAM, ['demo', '--traffic'], { stdio: ['ignore', 'pipe', 'inherit'] });
  for await (const line of createInterface({ input: demo.stdout })) {
    const address = /^console: (\S+)\//.exec(line)?.[1];
    if (address) return address;
  }
  throw new Error('the demo printed no address of the console');
}

export async function serve(handler) {
  const server = http.createServer(handler).listen(0, '127.0.0.1');
  await once(server, 'listening');
  return `127.0.0.1:${server.address().port}`;
}

// Serves `target` under a path prefix, and returns the URL.
export async function underPrefix(target, prefix) {
  const address = await serve((request, response) => {
    if (!request.url.startsWith(prefix)) return response.writeHead(404).end();
    const forwarded = http.request(target + (request.url.slice(prefix.length) || '/'), { method: request.method, headers: request.headers });
    forwarded.on('response', (received) => received.pipe(response.writeHead(received.statusCode, received.headers)));
    forwarded.on('error', () => (response.headersSent ? response.destroy() : response.writeHead(502).end('<h1>Bad Gateway</h1>')));
    response.on('close', () => forwarded.destroy());
    request.pipe(forwarded);
  });
  return `http://${address}${prefix}`;
}

// Sends a request with any host and path, and returns the status, or 0 if there is no response.
export const request = (server, host, path, headers = {}) =>
  new Promise((resolve) => {
    const sent = http.get(server, { path, headers: { host, ...headers } }, (response) => response.resume().on('end', () => resolve(response.statusCode)));
    sent.on('error', () => resolve(0));
  });

// Repeats `action` until the scenario ends.
export async function repeat(milliseconds, action) {
  for (;;) await Promise.all([action(), setTimeout(milliseconds)]);
}
