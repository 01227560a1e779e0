// Follows a Spring client through the real Eureka server. With DEFAULTS=1, they keep their intervals of 30 s.
import assert from 'node:assert/strict';
import { execFileSync, spawn } from 'node:child_process';
import { once } from 'node:events';
import { openSync, readFileSync } from 'node:fs';
import https from 'node:https';
import net from 'node:net';
import { pipeline } from 'node:stream';
import tls from 'node:tls';

import { inProject, repeat, startCluster, until } from '../console/support/cluster.mjs';
import { apply, statusOf, succeeds } from './support/helpers.mjs';

const eureka = 'http://127.0.0.1:8761/eureka/';
const quick = process.env.DEFAULTS ? [] : ['server.response-cache-update-interval-ms=2000', 'instance.lease-renewal-interval-in-seconds=5'];
const classes = `.:${inProject('target/eureka')}/*`;
execFileSync('javac', ['-proc:none', '-cp', classes, '-d', '.', inProject('tests/scenarios/middleware/support/eureka/App.java')]);
function start(name, port, ...own) {
  const settings = ['instance.hostname=127.0.0.1', 'instance.instance-id=a', 'client.fetch-registry=false', `client.service-url.defaultZone=${eureka}`, ...quick, ...own];
  const words = [name, `--spring.application.name=${name}`, `--server.port=${port}`, ...settings.map((setting) => `--eureka.${setting}`)];
  return spawn('java', ['-XX:TieredStopAtLevel=1', '-cp', classes, 'counterpart.App', ...words], { stdio: ['ignore', openSync(`${name}.log`, 'a'), 'inherit'] });
}
const startServer = () => start('server', 8761, 'client.register-with-eureka=false');
const lists = (hash) => until(`Eureka lists ${hash}`, async () => (await (await fetch(`${eureka}apps`, { headers: { accept: 'application/json' } })).json()).applications.apps__hashcode === hash, 150);
const health = () => statusOf(2, '/orders/actuator/health');
async function follows(hash, status) {
  await lists(hash);
  const listedAt = Date.now();
  await until(`the status is ${status}`, async () => (await health()) === status);
  console.log(`${hash} is live after ${Date.now() - listedAt} ms`);
}

const server = startServer();
start('orders', 9000, 'instance.metadata-map.zone=east', 'client.jersey.enabled=false');
await startCluster();
apply([{ kind: 'Discovery', name: 'e', spec: { type: 'Eureka', addresses: ['http://127.0.0.1:1/eureka', eureka], routes: { metadata: { zone: 'east' } } } }]);
await follows('UP_1_', 200);
await fetch(`${eureka}apps/ORDERS/a/status?value=OUT_OF_SERVICE`, { method: 'PUT' });
await follows('OUT_OF_SERVICE_1_', 503);
await fetch(`${eureka}apps/ORDERS/a/status?value=UP`, { method: 'DELETE' });
await follows('UP_1_', 200);

const statuses = [];
repeat(50, async () => statuses.push(await health()));
server.kill('SIGKILL');
await once(server, 'exit');
startServer();
await lists('UP_1_');

execFileSync('openssl', 'req -x509 -newkey rsa:2048 -nodes -keyout key -out cert -subj /CN=a -addext subjectAltName=IP:127.0.0.1 -addext basicConstraints=CA:false'.split(' '), { stdio: 'pipe' });
const [key, cert] = ['key', 'cert'].map((name) => readFileSync(name, 'utf8'));
https.createServer({ key, cert }, (_, response) => response.end()).listen(9443);
tls.createServer({ key, cert }, (socket) => pipeline(socket, net.connect(8761, '127.0.0.1'), socket, () => {})).listen(8762);
const ports = { port: { $: 80, '@enabled': 'true' }, securePort: { $: 9443, '@enabled': 'true' } };
const dataCenterInfo = { '@class': 'com.netflix.appinfo.InstanceInfo$DefaultDataCenterInfo', name: 'MyOwn' };
const instance = { app: 'BANK', hostName: 'bank.invalid', ipAddr: '127.0.0.1', status: 'UP', ...ports, dataCenterInfo };
await fetch(`${eureka}apps/BANK`, { method: 'POST', headers: { 'content-type': 'application/json' }, body: JSON.stringify({ instance }) });
const routes = { include: ['BANK'], service: { protocol: 'https', tls: { caCertificates: cert } } };
apply([{ kind: 'Discovery', name: 'f', spec: { type: 'Eureka', addresses: ['https://127.0.0.1:8762/eureka'], tls: { caCertificates: cert }, preferIpAddress: true, routes } }]);
await until('the secure port is used', async () => (await statusOf(1, '/bank')) === 200);
assert.deepEqual([...new Set(statuses)], [200], succeeds('status'));
console.log(`none of ${statuses.length} requests failed during the restart`);
process.exit(0);
