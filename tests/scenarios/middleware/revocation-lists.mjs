// Revokes client certificates with the lists of `openssl ca`, from a file and from a resource.
import assert from 'node:assert/strict';
import { execFileSync } from 'node:child_process';
import { once } from 'node:events';
import { appendFileSync, readFileSync, writeFileSync } from 'node:fs';
import tls from 'node:tls';

import { admin, startNode, until, writeNode } from '../console/support/cluster.mjs';
import { apply, command, fails, route, service, startEcho, succeeds } from './support/helpers.mjs';

const openssl = (words) => execFileSync('openssl', words.split(' '), { stdio: 'pipe' });
const read = (file) => readFileSync(file, 'utf8');
const key = (name) => `-newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes -keyout ${name}.key -out ${name}.pem -subj /CN=${name}`;
openssl(`req -x509 ${key('ca')}`);
openssl(`req -x509 ${key('site')} -addext subjectAltName=DNS:a.test`);
for (const name of ['ada', 'bob', 'carol']) openssl(`req -x509 ${key(name)} -CA ca.pem -CAkey ca.key -addext basicConstraints=CA:FALSE`);
// Without `crlnumber`, OpenSSL writes lists of version 1.
writeFileSync('ca.cnf', '[ca]\ndefault_ca = own\n[own]\ndatabase = index\ndefault_md = sha256\ndefault_crl_days = 30\ncertificate = ca.pem\nprivate_key = ca.key\n');
writeFileSync('index', '');
const ca = (words) => openssl(`ca -config ca.cnf ${words}`);
ca('-gencrl -out crl.pem');

writeNode(1, { FOUNDERS: 1, LISTENER_KEYS: 'name = "plain"' });
appendFileSync('node1.toml', '[[listener]]\nname = "file"\naddress = "127.0.1.1:8443"\ntls = { client_ca = "ca.pem", client_crl = "crl.pem" }\n');
appendFileSync('node1.toml', '[listener_resources]\naddress = "127.0.1.1"\nallowed_ports = ["8444-8445"]\n');
startNode(1);
await until('the node is ready', async () => (await fetch(`${admin(1)}/readyz/control`)).ok);
succeeds('certificate set site --cert site.pem --key site.key');
const listeners = (clientCRL) => [['HTTPS', 8444], ['TLS', 8445]].map(([protocol, port]) => (
  { kind: 'Listener', name: protocol.toLowerCase(), spec: { protocol, port, tls: { mode: 'Terminate', clientCA: read('ca.pem'), clientCRL } } }
));
const echo = await startEcho();
const stream = { kind: 'TLSRoute', name: 'stream', spec: { listeners: ['tls'], hostnames: ['a.test'], rules: [{ backendRefs: [{ name: 'raw' }] }] } };
apply([service('echo', echo), service('raw', echo, { protocol: 'tcp' }), route('a', [], 'echo'), stream, ...listeners(read('crl.pem'))]);

// Returns a connection after one response, or nothing if it is refused.
async function open(port, name, session) {
  const socket = tls.connect({ host: '127.0.1.1', port, servername: 'a.test', ca: read('site.pem'), cert: read(`${name}.pem`), key: read(`${name}.key`), session });
  socket.on('error', () => {}).on('session', (ticket) => (socket.ticket = ticket));
  return (await isServed(socket)) && socket;
}
async function isServed(socket) {
  if (socket.destroyed) return false;
  socket.resume();
  socket.write('GET /a HTTP/1.1\r\nHost: a.test\r\nConnection: keep-alive\r\n\r\n');
  const [first] = await Promise.race([once(socket, 'data'), once(socket, 'close')]).catch(() => []);
  return String(first).startsWith('HTTP/1.1 200');
}

for (const [name, ports] of [['bob', [8443]], ['carol', [8444, 8445]]]) {
  const sockets = await Promise.all(ports.map((port) => open(port, name)));
  assert.ok(sockets.every(Boolean));
  assert.ok((await open(ports[0], name, sockets[0].ticket)).isSessionReused());
  const other = await open(ports[0], 'ada');
  ca(`-revoke ${name}.pem${name === 'bob' ? '' : ' -crl_reason keyCompromise'}`);
  ca('-gencrl -out crl.pem');
  if (name === 'carol') apply(listeners(read('crl.pem')));
  for (const [index, port] of ports.entries()) {
    await until(`the connection to ${port} ends`, () => sockets[index].destroyed);
    assert.ok(!(await open(port, name)) && !(await open(port, name, sockets[index].ticket)) && (await open(port, 'ada')));
  }
  assert.ok(await isServed(other));
}

// Three first connections, and two that have resumed a session.
assert.match(await (await fetch(`${admin(1)}/metrics`)).text(), /reason="revoked"} 5\n/);

const reports = (pattern) => until(`status has ${pattern}`, () => pattern.test(command('status').text.replace(/\s+/g, ' ')));
assert.doesNotMatch(command('status').text, /revocation list/);
fails('apply -f -', /BEGIN X509 CRL/, { input: JSON.stringify(listeners(read('ca.pem'))) });
writeFileSync('crl.pem', 'cut off');
await reports(/former lists still apply.*client_crl/);
assert.ok(!(await open(8443, 'bob')));
ca('-gencrl -crl_lastupdate 20200101000000Z -crldays 1 -out crl.pem');
await reports(/CN=ca on listener file expires at/);
ca('-gencrl -crl_lastupdate 20200101000000Z -crl_nextupdate 20200102000000Z -out new.pem');
openssl('crl -in new.pem -outform DER -out crl.pem');
await reports(/on listener file has expired at 2020-01-02/);
assert.ok(!(await open(8443, 'bob')) && (await open(8443, 'ada')));
process.exit(0);
