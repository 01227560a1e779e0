// Measures the costs of the console. OTHER is the build to compare with. Needs wrk and nginx, and a release build.
import { execFile, spawn } from 'node:child_process';
import { readFileSync, readdirSync, writeFileSync } from 'node:fs';
import net from 'node:net';
import { setTimeout } from 'node:timers/promises';
import { promisify } from 'node:util';

import { Console, finish } from './support/browser.mjs';
import { admin, api, proxy, request, until } from './support/cluster.mjs';

const CPU_SECONDS = 60;

async function start(id, program) {
  const env = { RAFTGATE_WORKERS: '1', RAFTGATE_LOG: 'error', RAFTGATE_CLUSTER__INITIAL_MEMBERS: `{1 = "127.0.1.${id}:7081"}` };
  const words = `serve --node-id 1 --data-dir data${id} --peer-address 127.0.1.${id}:7081 --admin-address 127.0.1.${id}:9081 --address 127.0.1.${id}:8081`;
  const { pid } = spawn(program, words.split(' '), { env, stdio: 'inherit' });
  await until('the node is ready', async () => (await fetch(`${admin(id)}/readyz/control`)).ok);
  await api(admin(id), 'PUT /v1/services/s', { endpoints: [{ address: '127.0.0.1:9001' }] });
  return { id, pid };
}

const memory = ({ pid }) => Number(/RssAnon:\s+(\d+)/.exec(readFileSync(`/proc/${pid}/status`, 'utf8'))[1]) / 1024;
// Includes the threads that have ended.
const cpuSeconds = ({ pid }) => readFileSync(`/proc/${pid}/stat`, 'utf8').split(' ').slice(13, 15).reduce((sum, ticks) => sum + ticks / 100, 0);
const both = (label, values) => console.log(`${label}: ${values[0].toFixed(2)}, other build ${values[1].toFixed(2)}`);

async function timed(label, action) {
  const start = performance.now();
  await action();
  console.log(`${label}: ${Math.round(performance.now() - start)} ms`);
}

function putRoutes({ id }, count) {
  const route = (index) => ({ kind: 'Route', name: `r${index}`, spec: { hostnames: [`h${index}.test`], rules: [{ backendRefs: [{ name: 's' }] }] } });
  return api(admin(id), 'PUT /v1/config', { items: Array.from({ length: count }, (_, index) => route(index)) }, { 'raftgate-timeout': '30s' });
}

writeFileSync('nginx.conf', 'daemon off; pid nginx.pid; events {} http { access_log off; keepalive_requests 100000000; server { listen 127.0.0.1:9001; return 200 ok; } }');
spawn('nginx', ['-p', '.', '-c', 'nginx.conf', '-e', 'nginx.log']);
const nodes = [await start(1, process.env.PROGRAM), await start(2, process.env.OTHER)];
const [node] = nodes;
await setTimeout(15_000);
both('MiB at rest', nodes.map(memory));

for (const each of nodes) await putRoutes(each, 1000);
const before = nodes.map(cpuSeconds);
for (let round = 0; round < CPU_SECONDS / 10; round++) {
  const pause = setTimeout(10_000);
  for (let index = 0; index < 1000; index++) for (const { id } of nodes) await request(proxy(id), `h${index}.test`, '/');
  await pause;
}
both('% of a core with 1,000 active routes', nodes.map((each, index) => (100 * (cpuSeconds(each) - before[index])) / CPU_SECONDS));
both('MiB with full rings', nodes.map(memory));

async function load(label) {
  const start = cpuSeconds(node);
  const { stdout } = await promisify(execFile)('wrk', ['-t1', '-c32', '-d10s', '-H', 'host: h1.test', proxy(1)]);
  const count = Number(/(\d+) requests in/.exec(stdout)[1]);
  console.log(`${label}: ${count / 10} requests a second, ${((1e6 * (cpuSeconds(node) - start)) / count).toFixed(1)} µs each, ${memory(node).toFixed(1)} MiB`);
}
await load('full load');
const tails = Array.from({ length: 8 }, () => net.connect(9081, '127.0.1.1'));
for (const tail of tails) tail.write('GET /v1/tail HTTP/1.1\r\nhost: localhost\r\n\r\n');
for (const tail of tails.slice(1)) tail.resume();
for (let round = 0; round < 3; round++) await load('with 8 tails, one never read');
for (const tail of tails) tail.destroy();
await load('full load');

await putRoutes(node, 1_000_000);
await until('the routes are served', async () => (await request(proxy(1), 'h999999.test', '/')) === 200, 120);
await until('the snapshot is written', () => readdirSync('data1', { recursive: true }).some((name) => /snap/.test(name) && !/tmp/.test(name)));
await timed('1,000,000 routes: first page of a search', () => api(admin(1), 'GET /v1/search?q=h77'));
await timed('full scan', async () => {
  for (let next = ''; next !== undefined; ) next = (await api(admin(1), `GET /v1/search?q=absent${next && `&continue=${next}`}`)).continue;
});
const view = await Console.open(admin(1));
await api(admin(1), 'DELETE /v1/routes/r0');
await timed('overview', async () => {
  await view.page.reload();
  await view.shows('999,999');
  await view.settle();
});
finish();
