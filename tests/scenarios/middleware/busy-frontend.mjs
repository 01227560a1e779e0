// Tries a new build of a frontend while 100 visitors load pages, so that many are between a page and its files at each step.
import assert from 'node:assert/strict';
import http from 'node:http';
import { text } from 'node:stream/consumers';
import { setTimeout as sleep } from 'node:timers/promises';

import { admin, api, proxy, serve, startCluster } from '../console/support/cluster.mjs';
import { succeeds } from './support/helpers.mjs';

const SECONDS = 30;

// A page names the prefix of its files, which the other build lacks.
const build = (prefix) => serve(({ url }, response) => response.writeHead(url === '/' || url.startsWith(prefix) ? 200 : 404).end(prefix));

// Each request goes to a random node.
async function get(path, headers) {
  const url = proxy(1 + Math.floor(3 * Math.random())) + path;
  const response = await new Promise((resolve) => http.get(url, { headers: { host: 'app.test', ...headers } }, resolve));
  return { status: response.statusCode, cookies: response.headers['set-cookie'] ?? [], body: await text(response) };
}

async function load() {
  const page = await get('/', { accept: 'text/html' });
  await sleep(100 + 200 * Math.random());
  const headers = { referer: 'http://app.test/', cookie: page.cookies.map((cookie) => cookie.split(';')[0]).join('; ') };
  const files = await Promise.all([1, 2, 3, 4, 5].map((number) => get(`${page.body}${number}.js`, headers)));
  return { version: page.body, isBroken: files.some((file) => file.status !== 200), endedAt: performance.now() };
}

await startCluster();
succeeds(`route set app --to ${await build('/old')} --wait`);
const promotedAfter = performance.now() + 1000 * SECONDS;
const [id] = succeeds(`route set app --to ${await build('/new')} --trial=${SECONDS}s --detach`).split('\n');
const loads = [];
let trial = { state: 'running' };
const visitors = Array.from({ length: 100 }, async () => {
  while (trial.state === 'running') loads.push(await load());
});
while (trial.state === 'running') {
  await sleep(200);
  trial = await api(admin(1), `GET /v1/trials/${id}`);
}
await Promise.all(visitors);
const during = loads.filter((one) => one.endedAt < promotedAfter);
const broken = during.filter((one) => one.isBroken).length;
console.log(`${broken} of ${during.length} page loads broke before the trial's end; ${trial.state}: ${trial.reason}`);
assert.ok(trial.state === 'promoted' && broken === 0 && during.some((one) => one.version === '/new'));
process.exit(0);
