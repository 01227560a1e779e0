// Runs the same scripts in raftgate and in Envoy, and compares what the backend and the client get.
import assert from 'node:assert/strict';
import { spawn } from 'node:child_process';
import { openSync, writeFileSync } from 'node:fs';
import { buffer } from 'node:stream/consumers';

import { inProject, serve, startCluster, until } from '../console/support/cluster.mjs';
import { apply, policy, route, send, service } from './support/helpers.mjs';

// In Envoy, `f` is not valid after a body or a call, and an absent value is no value instead of nil.
const START = 'local f = h:headers() local function report(text) h:headers():add("x-r", text) end';
const request = (statements) => `function envoy_on_request(h) ${START} ${statements} end\n`;
const response = (statements) => `function envoy_on_response(h) ${START} ${statements} end\n`;
const call = (path, rest) => `h:httpCall("backend", {[":method"] = "POST", [":path"] = "${path}", [":authority"] = "side", ["x-c"] = {"1", "2"}}, ${rest})`;
const SCRIPTS = [
  [request('f:add("x-a", "2") f:add("X-New", 5)')],
  [request('f:replace("x-twice", "one") f:replace("x-absent", "") f:remove("x-a") f:remove("x-none")')],
  [request('report(table.concat({f:get("X-A"), f:get("x-twice"), tostring((f:get("x-none")))}, "|"))')],
  [request('report(f:getNumValues("x-twice") .. f:getAtIndex("x-twice", 1) .. tostring((f:getAtIndex("x-twice", 2))) .. f:getNumValues("x-none"))')],
  [request('local all = {} for k, v in pairs(f) do if k:find("^:") or k:find("^x%-[at]") then all[#all + 1] = k .. "=" .. v end end table.sort(all) report(table.concat(all, " "))')],
  [request('f:replace(":path", "/other?was=" .. f:get(":path")) f:replace(":authority", "inner") f:replace(":method", "PUT")'), 'a'],
  [request('h:respond({[":status"] = "403", ["x-why"] = "rule", ["set-cookie"] = {"a=1", "b=2"}}, "no") f:add("x-reached", "1")')],
  [request('h:respond({[":status"] = "302", location = "/login"})')],
  [request('local b = h:body() report(b:length() .. b:getBytes(1, 3))'), 'hello'],
  [request('report(tostring((h:body())) .. h:body(true):length())')],
  [request('local b = h:body() local n = b:setBytes(b:getBytes(0, b:length()):upper() .. "\\0!") h:headers():replace("content-length", n)'), 'hello'],
  [request('h:body(true):setBytes("new")'), ''],
  [request(`local r, b = ${call('/side', '"sent", 1000')} report(r[":status"] .. r["x-many"] .. b)`)],
  [request(`local r = ${call('/side', 'nil, {timeout_ms = 1000, return_duplicate_headers = true}')} report(table.concat(r["x-many"], "+"))`)],
  [request(`local r = ${call('/side-hangs', '"", 50')} report(r[":status"])`)],
  [request('h:logTrace("a") h:logDebug("a") h:logInfo("a") h:logWarn("a") h:logErr("a") h:logCritical("a") report(h:base64Escape("ab?>") .. #tostring(math.floor(h:timestamp())))')],
  [request('local s = h:streamInfo() report(s:protocol() .. s:routeName() .. s:downstreamRemoteAddress():match("(.*):") .. s:downstreamDirectRemoteAddress():match("(.*):"))')],
  [request('h:streamInfo():dynamicMetadata():set("n", "k", {path = f:get(":path"), list = {1, true}})') + response('local m = h:streamInfo():dynamicMetadata() local k = m:get("n").k report(k.path .. k.list[1] .. tostring(k.list[2]) .. tostring((m:get("other"))))')],
  [response('report(f:get(":status") .. f:get("x-many")) f:remove("x-many") f:replace(":status", "202")')],
  [response('local b = h:body() b:setBytes((b:getBytes(0, b:length()):gsub("backend", "our own service")))')],
  [response(`h:body() local _, b = ${call('/side', '"late", 1000')} h:body():setBytes(b:rep(20000))`)],
];

let received;
const own = (headers) => Object.entries(headers).filter(([name]) => /^(x-(?!forwarded|request-id|envoy)|host|location|set-cookie|content-length)/.test(name)).sort();
const backend = await serve(async (incoming, outgoing) => {
  const body = (await buffer(incoming)).toString();
  // Envoy may send a body in chunks.
  const headers = own(incoming.headers).filter(([name]) => name !== 'content-length').map(([name, value]) => [name, value.replaceAll(', ', ',')]);
  received.push({ method: incoming.method, url: incoming.url, headers, body });
  if (incoming.url !== '/side-hangs') outgoing.setHeader('x-many', ['a', 'b']).end('from the backend');
});
const names = SCRIPTS.map((_, index) => `s${index}x`);
await startCluster({ count: 1 });
const resources = SCRIPTS.flatMap(([source], index) => [policy(names[index], { script: { source, maxBody: '1MiB', services: ['backend'] } }), route(names[index], [names[index]], 'backend')]);
apply([service('backend', backend), ...resources]);

const typed = (type, fields) => ({ '@type': `type.googleapis.com/envoy.extensions.filters.${type}`, ...fields });
const socket = (port) => ({ socket_address: { address: '127.0.0.1', port_value: port } });
const routes = SCRIPTS.map(([source], index) => ({
  name: names[index],
  match: { prefix: `/${names[index]}` },
  route: { cluster: 'backend' },
  typed_per_filter_config: { lua: typed('http.lua.v3.LuaPerRoute', { source_code: { inline_string: source } }) },
}));
const manager = typed('network.http_connection_manager.v3.HttpConnectionManager', {
  stat_prefix: 'a',
  use_remote_address: true,
  route_config: { virtual_hosts: [{ name: 'a', domains: ['*'], routes: [...routes, { match: { prefix: '/' }, route: { cluster: 'backend' } }] }] },
  http_filters: [{ name: 'lua', typed_config: typed('http.lua.v3.Lua') }, { name: 'router', typed_config: typed('http.router.v3.Router') }],
});
const cluster = { name: 'backend', load_assignment: { cluster_name: 'backend', endpoints: [{ lb_endpoints: [{ endpoint: { address: socket(Number(backend.split(':')[1])) } }] }] } };
writeFileSync('envoy.json', JSON.stringify({ static_resources: { listeners: [{ address: socket(9600), filter_chains: [{ filters: [{ name: 'http', typed_config: manager }] }] }], clusters: [cluster] } }));
spawn(inProject('target/envoy/envoy/_bin/envoy'), ['-c', 'envoy.json', '--concurrency', '1', '--disable-hot-restart'], { stdio: ['ignore', 'ignore', openSync('envoy.log', 'w')] });
const envoy = 'http://127.0.0.1:9600';
received = [];
await until('Envoy is ready', async () => (await send(envoy, '/')).status === 200);

async function observe(gateway, index) {
  received = [];
  const { status, headers, text } = await send(gateway, `/${names[index]}?q=1`, { body: SCRIPTS[index][1], headers: { host: 'example.com', 'x-a': '1', 'x-twice': ['p', 'q'] } });
  return { received, status, headers: own(headers), text };
}
let differences = 0;
for (const index of SCRIPTS.keys()) {
  const [ours, theirs] = [await observe(1, index), await observe(envoy, index)];
  assert.notEqual(ours.status, 500, SCRIPTS[index][0]);
  if (JSON.stringify(ours) === JSON.stringify(theirs)) continue;
  differences++;
  console.log(`${SCRIPTS[index][0]}  raftgate: ${JSON.stringify(ours).slice(0, 900)}\n  Envoy:    ${JSON.stringify(theirs).slice(0, 900)}`);
}
process.exit(differences ? 1 : 0);
