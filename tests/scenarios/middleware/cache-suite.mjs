// Runs the package http-cache-tests against the cache, and with NGINX=1 also against nginx.
import assert from 'node:assert/strict';
import { execFile, spawn } from 'node:child_process';
import { mkdirSync, writeFileSync } from 'node:fs';
import { promisify } from 'node:util';

import { inProject, proxy, startCluster, until } from '../console/support/cluster.mjs';
import { apply, policy, service } from './support/helpers.mjs';

// The required tests that fail, with the reason.
const FAILURES = [
  [/^age-parse-prefix/, 'an Age with several values counts as stale'],
  [/^stale-close-/, 'this edition takes any 502 for a stored response; the scenario `cache` checks must-revalidate'],
  [/-Set-Cookie/, 'a response that sets a cookie is never stored'],
  [/^headers-store-Transfer-Encoding/, 'the proxy refuses an unknown transfer coding'],
];

const inSuite = (path) => inProject(`target/cache-tests/node_modules/http-cache-tests/${path}`);
const suites = (await import(inSuite('tests/index.mjs'))).default;
const { determineTestResult } = await import(inSuite('lib/display.mjs'));
const required = suites.flatMap((it) => it.tests).filter((it) => (it.kind ?? 'required') === 'required' && !it.browser_only);
spawn('node', [inSuite('server/server.mjs')], { env: { ...process.env, npm_config_protocol: 'http', npm_config_port: 8000, npm_config_pidfile: 'origin.pid' }, stdio: 'ignore' });

async function failuresAt(name, base) {
  await until(`${name} is ready`, async () => (await fetch(`${base}/state/none`)).status === 404);
  const env = { ...process.env, npm_config_base: base, npm_package_config_id: '' };
  const results = JSON.parse((await promisify(execFile)('node', ['--no-warnings', inSuite('cli.mjs')], { env })).stdout);
  const failed = required.filter(({ id }) => determineTestResult(suites, id, results)[2] !== '✅');
  console.log(`${name} passes ${required.length - failed.length} of ${required.length} required tests`);
  return failed.map(({ id }) => `${id}: ${results[id]}`);
}

await startCluster({ count: 1 });
apply([service('origin', '127.0.0.1:8000'), policy('cached', { cache: { staleIfError: '1h' } }), { kind: 'Route', name: 'all', spec: { policies: ['cached'], rules: [{ backendRefs: ['origin'] }] } }]);
const failed = await failuresAt('raftgate', proxy(1));
assert.deepEqual(failed.filter((it) => !FAILURES.some(([pattern]) => pattern.test(it))), []);
assert.ok(required.length - failed.length >= 135);

if (process.env.NGINX) {
  mkdirSync('nginx');
  const paths = ['client_body', 'proxy', 'fastcgi', 'uwsgi', 'scgi'].map((it) => `${it}_temp_path ${it};`).join(' ');
  const location = 'proxy_pass http://127.0.0.1:8000; proxy_http_version 1.1; proxy_cache all; proxy_cache_revalidate on; proxy_cache_use_stale error;';
  const cache = 'proxy_cache_path entries keys_zone=all:10m; access_log off;';
  writeFileSync('nginx/nginx.conf', `daemon off; user root; pid pid; events {} http { ${paths} ${cache} server { listen 127.0.0.1:8001; location / { ${location} } } }`);
  spawn('nginx', ['-p', 'nginx', '-c', 'nginx.conf', '-e', 'log'], { stdio: 'ignore' });
  await failuresAt('nginx', 'http://127.0.0.1:8001');
}
process.exit(0);
