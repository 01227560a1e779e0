// Plants mistakes in ports of real gateways, and lets `compare` find them. Also reads a log of LOG_LINES lines.
import assert from 'node:assert/strict';
import { execFile, execFileSync, spawn } from 'node:child_process';
import { randomUUID } from 'node:crypto';
import http from 'node:http';

import { admin, inProject, proxy, startNode, until, writeNode } from '../console/support/cluster.mjs';
import { apply, policy, send, service, succeeds } from './support/helpers.mjs';

const file = (name) => inProject(`tests/scenarios/middleware/support/ports/${name}`);
const rule = (type, value, backend, ...filters) => ({ matches: [{ path: { type, value } }], backendRefs: backend && [{ name: backend }], filters });
const prefix = (...rest) => rule('PathPrefix', ...rest);
const rewrite = (to) => ({ type: 'URLRewrite', urlRewrite: { path: { type: 'ReplacePrefixMatch', replacePrefixMatch: to } } });
const header = (name, value) => ({ type: 'ResponseHeaderModifier', responseHeaderModifier: { set: [{ name, value }] } });
const guard = (name) => ({ type: 'Policy', policy: { name } });
const guarded = (name) => rule('RegularExpression', '/admin.*', 'web', guard(name));
const redirect = (statusCode, to) => rule('Exact', '/old', undefined, { type: 'RequestRedirect', requestRedirect: { statusCode, path: { type: 'ReplaceFullPath', replaceFullPath: to } } });
const toApi = (match) => ({ matches: [match], backendRefs: [{ name: 'api' }] });
const canary = (value) => toApi({ path: { type: 'Exact', value: '/cart' }, headers: [{ name: 'X-Canary', value }] });
const cors = header('Access-Control-Allow-Origin', 'https://app.test');

// Each list has a correct rule, followed by mistakes in it. `null` is a forgotten rule.
const gateways = {
  nginx: {
    words: ['-e', 'stderr', '-p', '.', '-c', file('nginx.conf')],
    rules: [
      [prefix('/', 'web', header('X-Frame-Options', 'DENY')), prefix('/', 'web')],
      [prefix('/api', 'api', rewrite('/')), prefix('/api', 'api'), { ...prefix('/api', 'web', rewrite('/')), bypasses: ['login'] }],
      [guarded('login'), prefix('/admin', 'web', guard('login')), null],
      [prefix('/static', 'web', header('Cache-Control', 'max-age=3600')), prefix('/static', 'web', header('Cache-Control', 'max-age=360'))],
      [redirect(301, '/new'), redirect(302, '/new'), redirect(301, '/news')],
    ],
  },
  caddy: {
    words: ['run', '--config', file('Caddyfile')],
    rules: [
      [prefix('/', 'web'), rule('Exact', '/', 'web')],
      [guarded('office'), rule('Exact', '/admin', 'web', guard('office'))],
      [toApi({ queryParams: [{ name: 'beta', value: '1' }] }), toApi({ queryParams: [{ name: 'beta', value: 'true' }] })],
      [prefix('/api', 'api', rewrite('/v1'), cors), prefix('/api', 'api', rewrite('/v1')), prefix('/api', 'api', rewrite('/v2'), cors)],
      [rule('Exact', '/health', undefined, guard('ok')), prefix('/health', undefined, guard('ok'))],
    ],
  },
  traefik: {
    words: ['--entrypoints.web.address=:8003', `--providers.file.filename=${file('traefik.yaml')}`, '--accesslog.filepath=traefik.access', '--accesslog.format=json', '--global.checknewversion=false'],
    rules: [
      [prefix('/', 'web', header('Content-Security-Policy', "default-src 'self'")), prefix('/', 'web', header('Content-Security-Policy', 'default-src self'))],
      [prefix('/api', 'api', rewrite('/')), prefix('/api/*', 'api', rewrite('/')), prefix('/api', 'api', rewrite('/'), guard('login'))],
      [guarded('office'), prefix('/admin', 'web'), guarded('login')],
      [canary('on'), canary('true')],
    ],
  },
};

const compare = (old, other, name, flags = '') =>
  new Promise((resolve) => {
    const words = `compare -s ${admin(1)} --old ${old} --new ${other} --log ${name}.saved --host ${name}.test --rate 1000 ${flags}`;
    execFile(process.env.PROGRAM, words.trim().split(' '), (error, text, notes) => resolve({ status: error?.code ?? 0, text: notes + text }));
  });

for (const [name, port] of [['web', 9001], ['api', 9002]]) {
  http.createServer(({ url }, response) => response.end(`<p>${new Date().toISOString()}</p> ${name} ${url} <input value="${randomUUID()}">`)).listen(port);
}
writeNode(1, { FOUNDERS: 1, LISTENER_KEYS: 'name = "public"\nmerge_slashes = true' });
startNode(1);
await until('the node is ready', async () => (await fetch(`${admin(1)}/readyz/control`)).ok);
apply([service('web', '127.0.0.1:9001'), service('api', '127.0.0.1:9002'), policy('login', { authentication: { basic: {} } }), policy('office', { addresses: { allow: ['10.0.0.0/8'] } })]);
apply([policy('ok', { respond: { statusCode: 200, body: 'ok', hidesNothing: true } })]);

for (const [index, [name, { words, rules }]] of Object.entries(gateways).entries()) {
  const old = `http://127.0.0.1:${8001 + index}`;
  const visit = (path) => send(old, path, { headers: { host: `${name}.test` } });
  spawn(name, words, { stdio: 'ignore', env: { ...process.env, HOME: process.cwd() } });
  await until(`${name} is ready`, async () => (await visit('/')).status === 200);
  for (const path of ['/cart', '/api/orders/17', '/admin/users', '/static/app.js', '/health', '/']) await visit(path);
  execFileSync('cp', [`${name}.access`, `${name}.saved`]);
  const port = (chosen, flags) => {
    succeeds('apply --wait --yes -f -', { input: JSON.stringify({ kind: 'Route', name, spec: { hostnames: [`${name}.test`], rules: chosen.filter(Boolean) } }) });
    return compare(old, proxy(1), name, flags);
  };
  const correct = rules.map(([first]) => first);
  const { status, text } = await port(correct);
  assert.ok(status === 3 && text.split('\n').length < 30, text);
  for (const same of [old, proxy(1)]) assert.match((await compare(same, same, name)).text, /no differences/);
  const accepted = `--accepted ${name}.accepted`;
  for (const flags of [`${accepted} --accept`, accepted]) assert.match((await port(correct, flags)).text, /no new differences/);
  for (const [place, [, ...mistakes]] of rules.entries()) {
    for (const mistake of mistakes) {
      const found = await port(correct.map((own, other) => (other === place ? mistake : own)), accepted);
      assert.ok([3, 4].includes(found.status), `${name}: ${JSON.stringify(mistake)}: ${found.text}`);
    }
  }
  console.log(`${name}: all ${rules.flat().length - rules.length} mistakes found; the careful port gives\n${text}`);
}

const lines = process.env.LOG_LINES ?? 100_000;
const log = `seq ${lines} | tr 0-9 a-j | sed 's|.*|::1 - - [] "GET /p/& HTTP/1.1" 200 1|'`;
execFileSync('bash', ['-c', `${log} | (ulimit -d 102400; raftgate compare --old a --new b --log - --no-probes --dry-run >/dev/null)`], { stdio: 'pipe' });
console.log(`${lines} different paths are read in 100 MiB`);
process.exit(0);
