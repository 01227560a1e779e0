// Uses the cache, a script, logins, HTTP/3, quotas, trials, verdicts, new keys, deploys, buffering and traces on three nodes during 300,000 writes,
// and checks that the nodes' memory, disk space and file descriptors level off. SOAK_SECONDS sets the duration; the rate of writes stays the same.
// `.ci/long soak` installs the programs that it needs.
import assert from 'node:assert/strict';
import { execFile, execFileSync } from 'node:child_process';
import { randomBytes } from 'node:crypto';
import { once } from 'node:events';
import { appendFileSync, readdirSync, readFileSync, statSync } from 'node:fs';
import http from 'node:http';
import { buffer } from 'node:stream/consumers';
import { setTimeout } from 'node:timers/promises';
import { promisify } from 'node:util';

import { admin, inProject, proxy, repeat, serve, startNode, until, writeNode } from '../console/support/cluster.mjs';
import { apply, policy, route, send, service, startEcho, succeeds } from './support/helpers.mjs';
import { startOidcProvider } from './support/providers.mjs';

// A shorter run is not judged, because idempotency keys accumulate for ten minutes, which is the first third of this time.
const FULL_SECONDS = 1800;
const SECONDS = Number(process.env.SOAK_SECONDS ?? FULL_SECONDS);
const WRITES = Math.ceil((300_000 * SECONDS) / FULL_SECONDS);
// The number of concurrent writes. It divides the number of names, so that writes to one name never overlap.
const WRITERS = 30;
const NAMES = 120;
// The share by which the last third may exceed the second.
const MARGIN = 0.1;
// The mean size of sled's file, in snapshots. The log keeps at most two snapshots' worth of entries, and sled reuses a segment when half of it is free.
// The file is not compared with its own past, because one busy segment at its end can keep it a fifth longer for many minutes.
const LOG_SNAPSHOTS_MAX = 4;
// The minimum share of repeated reads that must be hits. It is below 1, because a purge by tag can fall between two reads.
const MIN_HIT_SHARE = 0.9;
// The number of logins for each logout. The cluster stores a logout for more than an hour, so logouts cannot level off
// during this run. They are therefore rare enough to stay below 2% of the state. A test of the model checks their limit.
const LOGINS_PER_LOGOUT = 10;
const MAX_REDIRECTS = 10;
const TIMEOUT_MS = 15_000;
const DEPLOY_TIMEOUT_MS = 60_000;
const IDS = [1, 2, 3];
const HOST = 'wiki.localhost';
assert.ok(SECONDS >= 70, 'SOAK_SECONDS must be a number of at least 70, so that both kinds of trial can end');

// The IDs of the traces that the collector has yet to receive.
const awaitedTraces = new Set();
const collector = await serve(async (request, response) => {
  const spans = await buffer(request);
  for (const id of awaitedTraces) if (spans.includes(Buffer.from(id, 'hex'))) awaitedTraces.delete(id);
  response.setHeader('content-type', 'application/x-protobuf').end();
});

const nodes = new Map();
const tracing = `[tracing]\notlp_endpoint = "http://${collector}"\nprotocol = "http/protobuf"\nsample_ratio = 1.0`;
for (const id of IDS) {
  const quic = `[[listener]]\nname = "https"\naddress = "127.0.1.${id}:443"\ntls = true\nhttp3 = true\nconnections_max = 1024`;
  writeNode(id, { LISTENER_KEYS: `name = "public"\nconnections_max = 1024\n${quic}\n[cache]\nmemory = "2MiB"\n[audit_log]\npath = "audit${id}.jsonl"\n${tracing}` });
  nodes.set(id, startNode(id));
}
for (const id of IDS) await until(`node ${id} is ready`, async () => (await fetch(`${admin(id)}/readyz/control`)).ok);
execFileSync('openssl', 'req -x509 -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes -subj /CN=a.test -addext subjectAltName=DNS:a.test -keyout a.key -out a.pem'.split(' '), { stdio: 'pipe' });
await until('the certificate is stored', () => succeeds('certificate set a --cert a.pem --key a.key --default --wait'));

const secret = 'secret';
const client = { redirectUris: [`http://${HOST}/.raftgate/callback`] };
const { issuer } = await startOidcProvider({ client, secret, consoleUrl: admin(1), plainUrl: proxy(1) });
const oidc = { issuer, clientId: 'wiki', clientSecret: secret, claimHeaders: { 'X-User': 'sub' }, sessionLifetime: '2m', providerLogout: true, backChannelLogout: true };
const source = `
  function envoy_on_request(h) h:headers():replace("x-script", string.upper(h:headers():get(":path"))) end
  function envoy_on_response(h) h:headers():replace("x-length", tostring(h:body():length())) end`;
const page = 'x'.repeat(16 * 1024);
// A page's tag is the last two digits of its URL.
const pages = await serve((request, response) => response.writeHead(200, { 'cache-control': 'max-age=3600', 'cache-tag': request.url.slice(-2) }).end(page));
// Starts a version of the service that is deployed. Its POSTs take a second.
async function startVersion() {
  const server = http.createServer((request, response) => setTimeout(request.method === 'POST' ? 1000 : 0).then(() => response.end())).listen(0, '127.0.0.1');
  await once(server, 'listening');
  return { address: `127.0.0.1:${server.address().port}`, kill: () => server.close().closeAllConnections() };
}
let version = await startVersion();
const mirror = await serve(async (request, response) => response.setHeader('x-length', request.headers['content-length'] ?? 'none').end(await buffer(request)));
apply([
  service('deployed', version.address),
  service('buffered', mirror, { buffering: {} }),
  service('echo', await startEcho()),
  service('pages', pages),
  service('broken', await serve((_, response) => response.writeHead(500).end('broken'))),
  policy('cached', { cache: {} }),
  policy('script', { script: { source, maxBody: '64KiB' } }),
  policy('staff', { authentication: { oidc } }),
  route('shop', ['cached'], 'pages'),
  route('script', ['script'], 'echo'),
  route('wiki', ['staff'], 'echo'),
  route('open', [], 'pages'),
  route('tried', [], 'echo'),
  route('judged', [], 'echo'),
  route('deployed', [], 'deployed'),
  route('buffered', [], 'buffered'),
  policy('plan', { authentication: { apiKey: {} }, quota: { limit: 1e9 } }),
  route('metered', ['plan'], 'echo'),
]);

const start = performance.now();
const elapsed = () => (performance.now() - start) / 1000;
const nodeFor = (number) => IDS[number % IDS.length];
const activities = ['writes', 'cache hits', 'cache misses', 'purges', 'scripts', 'logins', 'logouts', 'metered requests', 'API keys', 'verdicts', 'closed HTTP/3 connections', 'abandoned HTTP/3 connections'];
activities.push('deploys', 'migrations', 'requests during deploys', 'buffered bodies', 'exported traces');
const counts = Object.fromEntries([...activities, 'encryption keys', 'repeated reads', 'repeated hits', 'promoted trials', 'aborted trials', 'responses of broken trials'].map((name) => [name, 0]));
const countsInWords = () => Object.entries(counts).map(([name, count]) => `${count} ${name}`).join(', ');
// The counts at the start of each third.
const countsBefore = [{ ...counts }];
for (const third of [1, 2]) setTimeout((1000 * SECONDS * third) / 3).then(() => countsBefore.push({ ...counts }));
const countInThird = (name, third) => (countsBefore[third + 1] ?? counts)[name] - countsBefore[third][name];

// Runs an action. A failure is only counted, so that a long run still yields its measurements.
let failures = 0;
let inFlight = 0;
// The restart of the nodes, for which new actions wait.
let restart;
async function attempt(action, number) {
  await restart;
  inFlight++;
  try {
    await action(number);
  } catch (error) {
    if (++failures <= 20) console.log(`failed after ${elapsed().toFixed(0)} s: ${action.name}(${number}): ${error.message}`);
  }
  inFlight--;
}

// Repeats an action with the numbers 0, 1, 2 and so on.
function every(milliseconds, action) {
  let number = 0;
  repeat(milliseconds, () => attempt(action, number++));
}

// Sends a request, and checks that the response has one of the statuses.
async function expect(statuses, to, path, options) {
  const response = await send(to, path, { signal: AbortSignal.timeout(TIMEOUT_MS), ...options });
  if (!statuses.includes(response.status)) assert.fail(`${path} at ${to} got ${response.status}: ${response.text.slice(0, 300)}`);
  return response;
}

async function call(number, method, path, body, headers) {
  const options = { method, body: JSON.stringify(body), headers: { 'content-type': 'application/json', ...headers } };
  return (await expect([200, 201, 202], admin(nodeFor(number)), path, options)).json();
}

async function write(number) {
  const { spec } = route('written', [], 'echo', {}, [`host-${number}.test`]);
  // A key for each write would exceed the limit of 100,000 stored keys.
  const headers = number % 10 === 0 ? { 'idempotency-key': `write-${number}` } : {};
  const { results } = await call(number, 'PUT', `/v1/routes/written-${number % NAMES}`, spec, headers);
  assert.match(results[0].change, /^(created|updated)$/);
  counts.writes++;
}

// Sends one writer's share of the writes. A writer that was delayed catches up with the schedule.
// All writers send at the same moments, because the nodes need less CPU time for writes in batches.
async function writeFrom(first) {
  for (let number = first; number < WRITES; number += WRITERS) {
    await setTimeout(Math.max(0, 1000 * ((SECONDS * (number - first)) / WRITES - elapsed())));
    await attempt(write, number);
  }
}

// Reads a page through the cache, and returns true for a hit.
async function read(number, path) {
  const { headers, text } = await expect([200], nodeFor(number), path);
  assert.ok(text === page, `${path} has a wrong body`);
  const isHit = /; hit/.test(headers['cache-status']);
  if (!isHit) assert.match(headers['cache-status'], /; stored/);
  counts[isHit ? 'cache hits' : 'cache misses']++;
  return isHit;
}

async function readTwice(number) {
  await read(number, `/shop/new/${number}`);
  if (await read(number, `/shop/new/${number}`)) counts['repeated hits']++;
  counts['repeated reads']++;
}

async function purge(number) {
  const url = `/shop/purged/${100 + number}`;
  const selector = [{ url }, { prefix: url }, { tag: url.slice(-2) }, { tags: [url.slice(-2), 'other'] }][number % 4];
  await read(number, url);
  const { live } = await call(number + 1, 'POST', '/v1/purges?wait=live', { route: 'shop', ...selector });
  assert.ok(live, 'a node has not confirmed the purge');
  assert.ok(!(await read(number, url)), `${url} is still cached`);
  counts.purges++;
}

async function runScript(number) {
  const response = await expect([200], nodeFor(number), `/script/${number}`);
  assert.deepEqual([response.json().headers['x-script'], response.headers['x-length']], [`/SCRIPT/${number}`, String(response.bytes.length)]);
  counts.scripts++;
}

// Acts as a new user's browser, which reaches another node with each request.
async function logInAndOut(number) {
  const jars = { [HOST]: new Map(), [new URL(issuer).host]: new Map() };
  const cookieFor = (host) => [...jars[host].values()].join('; ');
  let turn = number;
  async function open(url, form, redirects = 0) {
    assert.ok(redirects <= MAX_REDIRECTS, `more than ${MAX_REDIRECTS} redirects, the last one to ${url}`);
    const headers = { host: url.host, accept: 'text/html', cookie: cookieFor(url.host), ...(form && { 'content-type': 'application/x-www-form-urlencoded' }) };
    const to = url.host === HOST ? nodeFor(turn++) : issuer;
    const response = await expect([200, 302, 303], to, url.pathname + url.search, { headers, body: form && String(new URLSearchParams(form)) });
    for (const [pair] of (response.headers['set-cookie'] ?? []).map((it) => it.split(';'))) {
      const name = pair.split('=')[0];
      if (pair === `${name}=`) jars[url.host].delete(name);
      else jars[url.host].set(name, pair);
    }
    return response.status === 200 ? response : open(new URL(response.headers.location, url), undefined, redirects + 1);
  }
  const submit = ({ text }, form) => open(new URL(/action="(.*?)"/.exec(text)[1], issuer), form);

  const user = `user-${number}`;
  const wiki = await submit(await open(new URL(`http://${HOST}/wiki`)), { prompt: 'login', login: user, password: 'any' });
  assert.equal(wiki.json().headers['x-user'], user);
  counts.logins++;
  if (number % LOGINS_PER_LOGOUT !== 0) return;

  const copy = { headers: { host: HOST, cookie: cookieFor(HOST) } };
  await expect([200], nodeFor(turn), '/wiki', copy);
  const question = await open(new URL(`http://${HOST}/.raftgate/logout?rd=/open`));
  await submit(question, { xsrf: /name="xsrf" value="(.*?)"/.exec(question.text)[1], logout: 'yes' });
  for (const id of IDS) await until(`node ${id} rejects a copy of the session`, () => expect([401], id, '/wiki', copy), 10);
  counts.logouts++;
}

const run = (program, words, env, timeout = TIMEOUT_MS) => promisify(execFile)(program, words, { env: { ...process.env, ...env }, timeout });

async function connectAndClose(number) {
  const options = ['--exit-on-all-streams-close', '--no-quic-dump', '--no-http-dump'];
  const { stderr } = await run('gtlsclient', [...options, `127.0.1.${nodeFor(number)}`, '443', `https://a.test/open/${number}`]);
  assert.ok(stderr.includes(':status: 200'), stderr.slice(-300));
  counts['closed HTTP/3 connections']++;
}

// Uses a client that exits without closing its connection, so that the node must let the connection expire.
async function connectAndAbandon(number) {
  await run(inProject('target/quic-go/quic-go'), ['get', `/open/${number}`], { SERVER: `127.0.1.${nodeFor(number)}` });
  counts['abandoned HTTP/3 connections']++;
}

let isBroken = false;
async function requestTried(number) {
  const { status } = await expect(isBroken ? [200, 500] : [200], nodeFor(number), '/tried');
  if (status === 500) counts['responses of broken trials']++;
}

// Replaces a consumer's key, and uses its quota.
async function meter(number) {
  const key = (index) => `Zr8sLq2vXw9pKd4nTy7b${index}`;
  await call(number, 'PUT', '/v1/consumers/partner?wait=live', { apiKeys: [{ name: `key-${number}`, key: key(number) }] });
  await expect([401], nodeFor(number + 1), '/metered', { headers: { 'x-api-key': key(number - 1) } });
  counts['API keys']++;
  for (let turn = 0; turn < 30; turn++) {
    await expect([200], nodeFor(turn), '/metered', { headers: { 'x-api-key': key(number) } });
    counts['metered requests']++;
  }
  const used = async () => (await call(number, 'GET', '/v1/usage?caller=partner')).items.reduce((sum, row) => sum + row.used, 0);
  await until('the usage is exact', async () => (await used()) === counts['metered requests'], 20);
}

// Writes a harmless change for even numbers, and a broken one for odd numbers.
async function judgeChange(number) {
  const [backend, status, result] = number % 2 ? ['broken', 500, 'harm'] : ['echo', 200, 'harmless'];
  const { revision } = await call(number, 'PUT', '/v1/routes/judged?wait=live', route('judged', [], backend, { name: `rule-${number}` }).spec);
  for (let turn = 0; turn < 60; turn++) await Promise.all([expect([status], nodeFor(turn), '/judged'), setTimeout(80)]);
  const verdict = await call(number, 'GET', `/v1/revisions/${revision}/verdict`);
  assert.equal(verdict.result, result, verdict.summary);
  counts.verdicts++;
}

async function requestDeployed(number) {
  await expect([200], nodeFor(number), '/deployed', { body: number % 8 === 0 ? 'slow' : undefined });
  counts['requests during deploys']++;
}

// Switches to a new version and kills the old one. Then it lets the requests wait for a migration of a second.
async function deploy(number) {
  const deployWith = (...words) => run(process.env.PROGRAM, ['deploy', 'deployed', ...words], { RAFTGATE_SERVER: admin(nodeFor(number)) }, DEPLOY_TIMEOUT_MS);
  const next = await startVersion();
  await deployWith('--to', next.address);
  version.kill();
  version = next;
  counts.deploys++;
  await deployWith('--all', '--', 'sleep', '1');
  counts.migrations++;
}

// Uploads in chunks. The smaller body stays in memory, and the larger one goes to a file.
async function sendBuffered(number) {
  const body = randomBytes(number % 2 ? 1 << 20 : 1 << 14);
  const { bytes, headers } = await expect([200], nodeFor(number), '/buffered', { body, headers: { 'transfer-encoding': 'chunked' } });
  assert.equal(headers['x-length'], String(body.length), 'the upload was not buffered');
  assert.ok(bytes.equals(body), 'the body has changed');
  counts['buffered bodies']++;
}

async function trace(number) {
  const id = randomBytes(16).toString('hex');
  awaitedTraces.add(id);
  await expect([200], nodeFor(number), '/open', { headers: { traceparent: `00-${id}-${id.slice(16)}-01` } });
  await until(`the collector has the trace ${id}`, () => !awaitedTraces.has(id), TIMEOUT_MS / 1000);
  counts['exported traces']++;
}

// Restarts each node with a new encryption key. The secrets are then encrypted again under load.
async function changeEncryptionKey() {
  await until('only the caller is in flight', () => inFlight === 1);
  await run(process.env.PROGRAM, ['secrets', 'new-key', 'key']);
  for (const [id, node] of nodes) {
    appendFileSync(`node${id}.toml`, '[secrets]\nkey_file = "key"\n');
    node.removeAllListeners('exit').kill();
    await once(node, 'exit');
    nodes.set(id, startNode(id));
    watchExit(id);
    await until(`node ${id} has caught up`, async () => (await fetch(`${admin(id)}/readyz/voter`)).ok);
  }
}

// Tries a harmless change for even numbers, and a broken one for odd numbers.
async function tryChange(number) {
  // This is early, so that the restart hides no growth.
  if (number === 1) {
    const revision = async () => (await call(number, 'GET', '/v1/certificates/a')).revision;
    const before = await revision();
    await (restart = changeEncryptionKey());
    await until('the secrets are encrypted again', async () => (await revision()) > before);
    counts['encryption keys']++;
  }
  isBroken = number % 2 === 1;
  const filters = [{ type: 'RequestHeaderModifier', requestHeaderModifier: { set: [{ name: 'X-Trial', value: String(number) }] } }];
  const { trial } = await call(number, 'PUT', '/v1/routes/tried?trial=15s', route('tried', [], isBroken ? 'broken' : 'echo', { filters }).spec);
  const { state, cause, reason } = await until(`trial ${trial.id} ends`, async () => {
    await setTimeout(400);
    const current = await call(number, 'GET', `/v1/trials/${trial.id}`);
    return current.state !== 'running' && current;
  });
  // A node may use an aborted change for three more seconds.
  if (isBroken) await setTimeout(3000);
  assert.equal(`${state} ${cause}`, isBroken ? 'aborted worse' : 'promoted passed', `the trial was ${state} with the cause ${cause}: ${reason}`);
  counts[`${state} trials`]++;
}

// Returns the disk space of a node's files in MiB. It counts blocks, because the log's file may have holes.
function diskSpace(id, isCounted) {
  const names = readdirSync(`data${id}`, { recursive: true }).filter(isCounted);
  return names.reduce((sum, name) => sum + (statSync(`data${id}/${name}`, { throwIfNoEntry: false })?.blocks ?? 0), 0) / 2048;
}

// The measurements of a node.
const gauges = {
  'memory (MiB)': (id) => Number(/RssAnon:\s*(\d+)/.exec(readFileSync(`/proc/${nodes.get(id).pid}/status`, 'utf8'))[1]) / 1024,
  'log (MiB)': (id) => diskSpace(id, (name) => name === 'log/db'),
  'other files (MiB)': (id) => diskSpace(id, (name) => name !== 'log/db'),
  'snapshot (MiB)': (id) => Math.max(0, ...readdirSync(`data${id}/snapshots`).map((name) => statSync(`data${id}/snapshots/${name}`, { throwIfNoEntry: false })?.size ?? 0)) / 2 ** 20,
  descriptors: (id) => readdirSync(`/proc/${nodes.get(id).pid}/fd`).length,
};
const series = Object.keys(gauges).flatMap((name) => IDS.map((id) => ({ name, id, samples: [] })));
const rounded = (value) => String(Number(value.toFixed(1)));

function printProgress() {
  const latest = (name) => series.filter((it) => it.name === name).map((it) => rounded(it.samples.at(-1))).join(' ');
  console.log(`${elapsed().toFixed(0)} s: ${Object.keys(gauges).map((name) => `${name} ${latest(name)}`).join(', ')}; ${counts.writes} writes, ${failures} failures`);
}

// Returns the maximum of each third. A value must last for two samples, because a sample only sometimes catches a
// snapshot that is being written.
function peaksOf(samples) {
  const lasting = samples.slice(1).map((value, index) => Math.min(value, samples[index]));
  return [0, 1, 2].map((third) => Math.max(...lasting.slice((third * lasting.length) / 3, ((third + 1) * lasting.length) / 3)));
}

// Returns the mean of each third.
function meansOf(samples) {
  const thirds = [0, 1, 2].map((third) => samples.slice((third * samples.length) / 3, ((third + 1) * samples.length) / 3));
  return thirds.map((values) => values.reduce((sum, value) => sum + value) / values.length);
}

const watchExit = (id) => nodes.get(id).on('exit', (status, signal) => assert.fail(`node ${id} has exited with ${status ?? signal}`));
IDS.forEach(watchExit);
const sample = () => series.forEach(({ name, id, samples }) => samples.push(gauges[name](id)));
repeat(2000, () => (restart ? restart.then(sample) : sample()));
repeat(60_000, printProgress);
every(100, readTwice);
every(1000, purge);
every(100, runScript);
every(1000, logInAndOut);
every(1000, connectAndClose);
every(1000, connectAndAbandon);
// Many slow clients keep their rate while the writers catch up after the restart, so that a trial has enough requests.
for (let client = 0; client < 12; client++) every(400, requestTried);
every(1000, tryChange);
every(5000, meter);
every(10_000, judgeChange);
for (let client = 0; client < 4; client++) every(200, requestDeployed);
every(15_000, deploy);
every(500, sendBuffered);
every(1000, trace);
await Promise.all(Array.from({ length: WRITERS }, (_, first) => writeFrom(first)));

const problems = Object.keys(counts).filter((name) => counts[name] === 0).map((name) => `there were no ${name}`);
if (failures > 0) problems.push(`${failures} actions failed`);
if (elapsed() > 1.1 * SECONDS) problems.push(`the writes took ${elapsed().toFixed(0)} s instead of ${SECONDS} s`);
for (const third of [0, 1, 2]) {
  const hits = countInThird('repeated hits', third);
  const reads = countInThird('repeated reads', third);
  if (hits < MIN_HIT_SHARE * reads) problems.push(`only ${hits} of ${reads} repeated reads were cache hits in third ${third + 1}`);
}
const isJudged = SECONDS >= FULL_SECONDS;
const stalled = Object.keys(counts).filter((name) => name !== 'encryption keys' && countInThird(name, 2) === 0);
if (isJudged && stalled.length > 0) problems.push(`the last third had no ${stalled.join(', no ')}`);
const printRow = (title, cells) => console.log(`result: ${title.padEnd(28)}${cells.map((it) => it.padStart(9)).join('')}`);
printRow('maximum; mean for files', ['first', 'second', 'last', 'growth']);
for (const { name, id, samples } of series) {
  const levels = ['log (MiB)', 'other files (MiB)'].includes(name) ? meansOf(samples) : peaksOf(samples);
  const growth = levels[2] / levels[1] - 1;
  printRow(`${name}, node ${id}`, [...levels.map(rounded), `${rounded(100 * growth)}%`]);
  if (!isJudged) continue;
  if (name === 'log (MiB)') {
    const snapshots = levels[2] / gauges['snapshot (MiB)'](id);
    if (!(snapshots > 0 && snapshots <= LOG_SNAPSHOTS_MAX)) problems.push(`the log of node ${id} is ${rounded(snapshots)} times as large as its snapshot`);
  } else if (growth > MARGIN) {
    problems.push(`${name} of node ${id} grew by more than ${100 * MARGIN}%`);
  }
}
console.log(`result: in ${elapsed().toFixed(0)} s, ${countsInWords()}, ${failures} failures`);
for (const id of IDS) {
  const warnings = readFileSync(`node${id}.log`, 'utf8').split('\n').filter((line) => /\b(WARN|ERROR|panicked)\b/.test(line));
  if (warnings.length > 0) console.log(`result: node ${id} logged ${warnings.length} warnings and errors, ending with\n${warnings.slice(-3).join('\n')}`);
  const errors = warnings.filter((line) => /\b(ERROR|panicked)\b/.test(line));
  if (errors.length > 0) problems.push(`node ${id} logged ${errors.length} errors or panics, starting with\n${errors[0]}`);
}
for (const problem of problems) console.log(`result: FAILED: ${problem}`);
if (!isJudged) console.log(`result: NOT JUDGED whether memory, disk and descriptors level off, because that takes ${FULL_SECONDS} s`);
else if (problems.length === 0) console.log(`result: memory, disk and descriptors level off within ${100 * MARGIN}%, and each log stays within ${LOG_SNAPSHOTS_MAX} snapshots`);
process.exit(problems.length > 0 ? 1 : 0);
