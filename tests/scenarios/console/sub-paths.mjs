// Uses Prometheus and Supysonic, a music server with a login form, under path prefixes.
import assert from 'node:assert/strict';
import { execFileSync, spawn } from 'node:child_process';
import { mkdirSync, openSync, writeFileSync } from 'node:fs';

import { Console } from './support/browser.mjs';
import { admin, api, proxy, startCluster, until } from './support/cluster.mjs';

const PORTS = { unconfigured: 9090, prometheus: 9091, music: 9092 };
const OPTIONS = { sendPrefix: true, restorePrefix: true };
const PASSWORD = 'open sesame';
// Chromium's default icon, and the libraries that Supysonic links to but Debian's package omits.
const ABSENT = /^\/favicon\.ico$|^\/music\/static\/(css|js)\/(bootstrap|jquery)/;
// Flask reads X-Forwarded-Prefix through ProxyFix, so the prefix itself is configured only in the route.
const SUPYSONIC = `
from supysonic.web import create_application
from werkzeug.middleware.proxy_fix import ProxyFix
from werkzeug.serving import run_simple
run_simple("127.0.0.1", ${PORTS.music}, ProxyFix(create_application(), x_prefix=1), threaded=True)`;

async function start(name, readyPath, program, words) {
  spawn(program, words, { stdio: ['ignore', 'ignore', openSync(`${name}.log`, 'a')] });
  const address = `127.0.0.1:${PORTS[name]}`;
  await until(`${name} is ready`, async () => (await fetch(`http://${address}${readyPath}`)).ok);
  await api(admin(1), `PUT /v1/services/${name}`, { endpoints: [{ address }] });
}

const startPrometheus = (name, ...flags) => start(name, '/-/ready', 'prometheus', ['--config.file=prometheus.yml', `--storage.tsdb.path=${name}`, `--web.listen-address=127.0.0.1:${PORTS[name]}`, ...flags]);

function route(name, options) {
  const urlRewrite = { path: { type: 'ReplacePrefixMatch', replacePrefixMatch: '/' }, ...options };
  const rule = { matches: [{ path: { type: 'PathPrefix', value: `/${name}` } }], filters: [{ type: 'URLRewrite', urlRewrite }], backendRefs: [{ name }] };
  return api(admin(1), `PUT /v1/routes/${name}?wait=live`, { rules: [rule] });
}

const pathOf = (message) => new URL(message.url()).pathname;

// Returns the status and path of each response of a navigation, starting with its redirects.
function stepsOf(response) {
  const requests = [...response.request().redirectChain(), response.request()];
  return requests.map((request) => `${request.response().status()} ${pathOf(request)}`);
}

const visit = async ({ page }, path) => stepsOf(await page.goto(proxy(1) + path));

async function follow(view, label) {
  const [response] = await Promise.all([view.page.waitForNavigation(), view.click(label)]);
  return stepsOf(response);
}

async function cookiesOf({ page }) {
  const cookies = await page.browserContext().cookies();
  return cookies.map(({ name, path }) => `${name} ${path}`);
}

await startCluster({ count: 1 });
writeFileSync('prometheus.yml', `scrape_configs: [{job_name: itself, scrape_interval: 1s, static_configs: [{targets: ["127.0.0.1:${PORTS.prometheus}"]}]}]`);
await startPrometheus('unconfigured');
// Debian's build has only the classic pages, whose links are absolute and ignore X-Forwarded-Prefix.
await startPrometheus('prometheus', '--web.external-url=/prometheus', '--web.route-prefix=/');
// Supysonic stores its database in $TMPDIR/supysonic, and `run` sets TMPDIR to the working directory.
mkdirSync('supysonic');
execFileSync('supysonic-cli', ['user', 'add', 'alice', '--password', PASSWORD]);
// `command -p` finds the system's Python, which has Debian's modules.
await start('music', '/user/login', 'sh', ['-c', 'command -p python3 -c "$0"', SUPYSONIC]);

// Without the options, the redirects and the cookie leave the prefix.
for (const name of Object.keys(PORTS)) await route(name, {});
const before = await Console.open(proxy(1));
assert.deepEqual(await visit(before, '/unconfigured'), ['302 /unconfigured', '404 /classic/graph']);
assert.deepEqual(await visit(before, '/prometheus/classic/graph/'), ['301 /prometheus/classic/graph/', '404 /classic/graph']);
assert.deepEqual(await visit(before, '/music'), ['302 /music', '404 /user/login']);
assert.deepEqual(await cookiesOf(before), ['session /']);
await before.close();

// With them, an unconfigured Prometheus redirects within the prefix, but its links stay wrong because bodies are not rewritten.
for (const name of Object.keys(PORTS)) await route(name, OPTIONS);
const unconfigured = await fetch(`${proxy(1)}/unconfigured`);
assert.deepEqual([unconfigured.status, unconfigured.url], [200, `${proxy(1)}/unconfigured/classic/graph`]);
assert.match(await unconfigured.text(), /src="\/classic\/static\//);

// A new browser context has neither the cookie nor the cached 301.
const view = await Console.open(proxy(1));
const failures = [];
view.page.on('response', (response) => response.status() >= 400 && !ABSENT.test(pathOf(response)) && failures.push(`${response.status()} ${response.url()}`));

// Prometheus adds the prefix to its 302 but not to its 301. Both must end up with exactly one.
assert.deepEqual(await visit(view, '/prometheus/classic/graph/'), ['301 /prometheus/classic/graph/', '200 /prometheus/classic/graph']);
assert.deepEqual(await visit(view, '/prometheus'), ['302 /prometheus', '302 /prometheus/', '200 /prometheus/classic/graph']);
await until('Prometheus has scraped itself', async () => (await api(proxy(1), 'GET /prometheus/api/v1/query?query=up')).data.result.length);
await view.fill('[name=expr]', 'up * 42');
await view.page.click('.execute_btn');
await view.shows('job="itself"} 42');
await view.click('Status');
assert.deepEqual(await follow(view, 'Targets'), ['200 /prometheus/classic/targets']);
await view.shows('itself (1/1 up)');

// The login returns to the requested page, and its cookie applies only under the prefix.
assert.deepEqual(await visit(view, '/music/user/me'), ['302 /music/user/me', '200 /music/user/login']);
await view.fill('[name=user]', 'alice');
await view.fill('[name=password]', PASSWORD);
assert.deepEqual(await follow(view, 'Log in'), ['302 /music/user/login', '200 /music/user/me']);
await view.shows('Logged in!', 'alice');
assert.deepEqual(await cookiesOf(view), ['session /music']);
assert.deepEqual(await visit(view, '/music'), ['302 /music', '200 /music/']);
await view.shows('Welcome to Supysonic!');
assert.deepEqual(await follow(view, 'Log out'), ['302 /music/user/logout', '200 /music/user/login']);
assert.deepEqual(await visit(view, '/music/'), ['302 /music/', '200 /music/user/login']);

assert.deepEqual(failures, []);
// Skips `finish`, because Debian's builds of both applications have script errors even without a proxy.
process.exit(0);
