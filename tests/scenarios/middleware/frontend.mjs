// Tries a new build of a frontend, whose hashed files the old build lacks, while Chromium loads its page.
import assert from 'node:assert/strict';
import http from 'node:http';

import { browser } from '../console/support/browser.mjs';
import { admin, api, proxy, serve, startCluster } from '../console/support/cluster.mjs';
import { succeeds } from './support/helpers.mjs';

const build = (hash) =>
  serve(({ url }, response) => {
    if (url === '/') return response.setHeader('content-type', 'text/html').end(`<link rel=icon href=data:,><script src=/app.${hash}.js></script>`);
    response.writeHead(url === `/app.${hash}.js` ? 200 : 404, { 'content-type': 'text/javascript' }).end(`document.title = '${hash}'`);
  });
// The balancer chooses a node for each request.
const balancer = await serve(({ url, headers }, response) => http.get(proxy(1 + Math.floor(3 * Math.random())) + url, { headers }, (received) => received.pipe(response.writeHead(received.statusCode, received.headers))));

await startCluster();
succeeds(`route set app --to ${await build('1234abcd')} --wait`);
const page = await browser.newPage();
const session = await page.createCDPSession();
const [id] = succeeds(`route set app --to ${await build('5678cdef')} --trial=60s --detach`).split('\n');
const titles = [];
let trial;
do {
  // Each visitor loads three pages.
  if (titles.length % 3 === 0) await session.send('Network.clearBrowserCookies');
  await page.goto(`http://${balancer}/`);
  titles.push(await page.title());
  trial = await api(admin(1), `GET /v1/trials/${id}`);
} while (trial.state === 'running');
const broken = titles.filter((title) => !title).length;
console.log(`${broken} of ${titles.length} page loads broke; ${trial.state}: ${trial.reason}`);
// Only a load that is in flight at the promotion can break.
assert.ok(trial.state === 'promoted' && broken <= 2 && titles.includes('5678cdef'));
process.exit(0);
