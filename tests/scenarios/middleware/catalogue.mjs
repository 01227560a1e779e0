// Applies the changes of tests/fixtures/catalogue.yaml to three nodes, with real clients, ten at a time.
// Then it times `--undo-on-harm`. ONLY selects cases by a regular expression. With RATE=1, only the harmless ones run, at that rate.
import assert from 'node:assert/strict';
import { execFile, execSync } from 'node:child_process';
import { once } from 'node:events';
import { readFileSync } from 'node:fs';
import http2 from 'node:http2';
import https from 'node:https';
import net from 'node:net';
import { setTimeout } from 'node:timers/promises';
import tls from 'node:tls';
import { Worker } from 'node:worker_threads';

import { admin, api, inProject, startNode, until, writeNode } from '../console/support/cluster.mjs';
import { require } from './support/helpers.mjs';

const { WebSocket } = require('ws');
const read = (file) => readFileSync(file, 'utf8');
const ignore = () => {};
const rate = Number(process.env.RATE ?? 10);

function issue(name, issuer, host) {
  const leaf = host ? `-addext basicConstraints=CA:FALSE -addext 'subjectAltName=DNS:${host}'` : '';
  const signer = issuer ? `-CA ${issuer}.pem -CAkey ${issuer}.key` : '';
  execSync(`openssl req -x509 -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes -days 90 -subj /CN=${name} -keyout ${name}.key -out ${name}.pem ${signer} ${leaf}`, { stdio: 'pipe' });
  return { certificate: read(`${name}.pem`) + (host ? read(`${issuer}.pem`) : ''), privateKey: read(`${name}.key`) };
}
const secureContext = tls.createSecureContext({ ca: issue('root').certificate, maxVersion: 'TLSv1.2' });
issue('middle', 'root');
const certificates = { GOOD_CHAIN: issue('good', 'middle', '*.shop.test'), RENEWED: issue('new', 'middle', '*.shop.test'), OTHER_NAME: issue('other', 'middle', 'other.test') };
certificates.LEAF_ONLY = { ...certificates.GOOD_CHAIN, certificate: read('good.pem') };

const backends = new Worker(new URL('./support/catalogue-backends.mjs', import.meta.url));
const [addresses] = await once(backends, 'message');
const setFailing = (tenant, share) => backends.postMessage([tenant, share]);

function catalogueOf(number) {
  const port = 10000 + 4 * number;
  const values = { ...addresses, ...certificates, HTTPS_PORT: port, TCP_PORT: port + 1, TLS_PORT: port + 2, SPARE_PORT: port + 3 };
  const text = read(inProject('tests/fixtures/catalogue.yaml')).replaceAll('$', `c${number}`);
  return { ...require('yaml').parse(text.replace(/\b[A-Z_]+\b/g, (word) => (word in values ? JSON.stringify(values[word]) : word))), port, tenant: `c${number}` };
}

// Sends one request on a new connection, which lasts two seconds at most.
function call({ tenant, port }, client, onStatus = ignore) {
  const servername = `${tenant}${client === 'grpc' ? '-grpc' : ''}.shop.test`;
  const to = { host: `127.0.1.${1 + Math.floor(3 * Math.random())}`, port, servername, secureContext };
  const headers = { host: servername, 'x-tenant': tenant, 'x-api-key': `${tenant}-the-key-of-the-client`, ...(client !== 'page' && { origin: 'https://app.test' }) };
  const word = Math.random().toString(36).replace(/[^a-z]/g, '');
  const paths = { page: '/', events: '/api/events', scanner: `/api/${word}`, names: `/api/orders/${word}`, few: `/api/orders/${word.length}` };
  const request = { ...to, headers, agent: false, method: client === 'post' ? 'POST' : 'GET', path: paths[client] ?? `/api/orders/${Date.now()}` };
  const clients = {
    tcp: () => net.connect({ ...to, port: port + 1 }),
    tls: () => tls.connect({ ...to, port: port + 2 }),
    socket: () => new WebSocket(`wss://${to.host}:${port}/api/socket`, { ...to, headers }),
    grpc: () => http2.connect(`https://${to.host}:${port}`, to).on('connect', (session) => session.request({ ':method': 'POST', ':authority': servername, ':path': '/shop.Orders/List', 'content-type': 'application/grpc' }).on('error', ignore).end()),
    other: () => https.request(request, (response) => onStatus(response.on('error', ignore).resume().statusCode)).end(client === 'post' ? 'x'.repeat(2000) : undefined),
  };
  const open = (clients[client] ?? clients.other)().on('error', () => onStatus(0));
  setTimeout(2000).then(() => (open.destroy ?? open.close).call(open));
}

const resourcesOf = (base, change) =>
  Object.entries(change).map(([id, fields]) => {
    const [kind, name] = id.split('/');
    const { rule, ...spec } = { ...base[id], ...fields };
    if (rule) spec.rules = [{ ...spec.rules[0], ...rule }];
    return { kind, name, spec: fields ? spec : undefined };
  });
const write = (base, change) => api(admin(1), 'POST /v1/transactions?wait=live&allowGuardLoss=true', { operations: resourcesOf(base, change).map((resource) => ({ op: resource.spec ? 'put' : 'delete', ...resource })) });

for (const id of [1, 2, 3]) writeNode(id, { ALLOWED_PORTS: '"10000-11000"' });
for (const id of [1, 2, 3]) startNode(id);
for (const id of [1, 2, 3]) await until(`node ${id} is ready`, async () => (await fetch(`${admin(id)}/readyz/control`)).ok);

let problems = [];
setInterval(async () => ({ problems } = await api(admin(2), 'GET /v1/status')), 1000);

// Plays the events that have several steps.
async function play({ tenant, base }, event) {
  const instance = (method, id, address) => api(admin(1), `${method} /v1/services/${tenant}-api/endpoints/${id}`, address && { address });
  if (event === 'registration') await instance('PUT', 0, addresses.BROKEN);
  for (const id of event === 'deploy' ? [1, 2, 3] : []) {
    await instance('PUT', id, addresses.BROKEN);
    await setTimeout(2000);
    await instance('PUT', id, addresses.GREEN);
  }
  for (let weight = 2; event === 'steps' && weight <= 8; weight++) {
    await setTimeout(1000);
    await write(base, { [`Route/${tenant}-api`]: { rule: { backendRefs: [{ name: `${tenant}-api`, weight: 10 - weight }, { name: `${tenant}-green`, weight }] } } });
  }
  if (event === 'restart') {
    setFailing(tenant, 1);
    await setTimeout(4000);
    setFailing(tenant, 0);
  }
}

// The verdict of each case, to explain a wrong result.
const verdicts = {};

// Returns true if `status` or the verdict names the case's revision within 15 s of its first harm.
async function isNamed([list, name, number]) {
  const shop = catalogueOf(number);
  const { client, event, change, setup, delay = 0 } = shop[list][name];
  Object.assign(shop.base, setup);
  await write({}, shop.base);
  setFailing(shop.tenant, client === 'flaky' ? 0.2 : 0);
  const timers = [setInterval(() => call(shop, client), event === 'browsing' ? 1000 : 1000 / rate)];
  if (event === 'browsing') timers.push(setInterval(() => call(shop), 100));
  await setTimeout(event === 'browsing' || rate < 10 ? 15_000 : 6000);
  const { revision } = await write(shop.base, change);
  const start = Date.now();
  if (event === 'scanner') timers.push(setInterval(() => call(shop, event), 50));
  if (event === 'dismissal') await api(admin(1), 'POST /v1/dismissals', { revision });
  if (event?.endsWith('outage')) setTimeout(1000 * delay).then(() => setFailing(shop.tenant, 1));
  const events = play(shop, event);
  const findNotice = async () => {
    const { harm } = list === 'harmless' ? await api(admin(3), `GET /v1/revisions/${revision}/verdict`) : {};
    await setTimeout(300);
    return harm?.length ? { text: harm[0] } : problems.find((problem) => problem.revision === revision && problem.name !== 'RaftgateGuardSkipped');
  };
  const notice = await until(name, findNotice, 15 + delay).catch(ignore);
  verdicts[name] = await api(admin(3), `GET /v1/revisions/${revision}/verdict`);
  await events;
  timers.forEach(clearInterval);
  console.log(`${list}: ${name}: ${notice ? `after ${Date.now() - start} ms: ${notice.text}` : 'not named'}`);
  return Boolean(notice);
}

const all = (rate < 10 ? ['harmless'] : ['mistakes', 'harmless']).flatMap((list) => Object.keys(catalogueOf(0)[list]).map((name) => [list, name]));
const pending = all.map((entry, number) => [...entry, number]).filter(([, name]) => name.match(process.env.ONLY));
const wrong = { mistakes: [], harmless: [] };
async function work() {
  for (let next; (next = pending.shift()); ) if ((await isNamed(next)) !== (next[0] === 'mistakes')) wrong[next[0]].push([next[1], verdicts[next[1]]]);
}
await Promise.all(Array.from({ length: 10 }, work));

for (const [index, name] of ['a missing intermediate', 'a wrong port of a listener'].entries()) {
  const shop = catalogueOf(all.length + index);
  const results = [];
  await write({}, shop.base);
  const timer = setInterval(() => call(shop, 'page', (status) => results.push([status, Date.now()])), 10);
  await until('there is a control group', () => results.length > 300);
  results.length = 0;
  const command = execFile(process.env.PROGRAM, ['--server', admin(1), 'apply', '-f', '-', '--yes', '--undo-on-harm'], (_, ...texts) => console.log(texts.join('').trim()));
  command.stdin.end(JSON.stringify(resourcesOf(shop.base, shop.mistakes[name].change)));
  assert.deepEqual(await once(command, 'close'), [4, null]);
  await until('the requests succeed again', () => results.slice(-100).every(([status]) => status === 200));
  clearInterval(timer);
  const failures = results.filter(([status]) => status !== 200).map(([, time]) => time);
  console.log(`${name}: repaired after ${failures.at(-1) - failures[0]} ms, with ${failures.length} failures`);
}
assert.ok(wrong.mistakes.length <= 2 && !wrong.harmless.length, JSON.stringify(wrong));
process.exit(0);
