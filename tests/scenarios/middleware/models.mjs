// The SDKs of OpenAI and Anthropic fail over with a large prompt, and pay their tokens, by docs/guides/failover.md and docs/guides/quotas.md.
import assert from 'node:assert/strict';
import { execFile } from 'node:child_process';
import { promisify } from 'node:util';

import { inProject, proxy, startCluster, until } from '../console/support/cluster.mjs';
import { addEphemeral, apply, resourcesIn, succeeds } from './support/helpers.mjs';
import { clients, modelCalls, startModel, TEXT } from './support/models.mjs';

const KEY = 'Zr8sLq2vXw9pKd4nTy7bQm3c';
const [primary, spare] = [{}, {}];
await startCluster();
const resources = resourcesIn('failover.md');
resources[0].spec.endpoints = [await startModel(primary)];
resources[1].spec.endpoints = [await startModel(spare)];
apply([...resources, { kind: 'Consumer', name: 'acme', spec: { apiKeys: [{ name: 'a', key: KEY }] } }], { PRIMARY_KEY: 'Bearer first', SPARE_KEY: 'second' });
const credentials = ({ headers }) => [headers.authorization, headers['x-api-key']];
for (const call of modelCalls(proxy(2), KEY, 'word '.repeat(180_000))) {
  for (const isFull of [false, true]) {
    primary.isFull = isFull;
    assert.equal((await call())[0], TEXT);
  }
  assert.deepEqual(spare.body, primary.body);
  assert.deepEqual([primary, spare].map(credentials), [['Bearer first', undefined], [undefined, 'second']]);
}

const [, tokens] = resourcesIn('quotas.md');
resources[3].spec.policies.push(tokens.name);
apply([tokens, resources[3]]);
await addEphemeral(4);
const usage = () => JSON.parse(succeeds('usage acme -o json')).items[0];
let reported = 0;
for (const node of [1, 2, 3, 4]) {
  spare.compresses = node === 2;
  for (const call of modelCalls(proxy(node), KEY, 'hello')) reported += (await call())[1];
  await until(`${reported} tokens are counted`, () => usage()?.used === reported, 20);
}

// A default stream gets no event without choices, and pays exactly, even with a photo.
const photo = { type: 'image_url', image_url: { url: `data:image/png;base64,${'A'.repeat(4_000_000)}` } };
primary.isFull = false;
const stream = await clients(proxy(1), KEY).openai.chat.completions.create({ model: 'mock', stream: true, messages: [{ role: 'user', content: [photo] }] });
for await (const chunk of stream) assert.equal(chunk.choices[0].delta.content, TEXT);
primary.isFull = true;
const options = { env: { ...process.env, PYTHONPATH: `${process.env.TOOLS}/models` }, timeout: 60_000 };
const inPython = async () => (await promisify(execFile)('python3', [inProject('tests/scenarios/middleware/support/models.py'), proxy(1), KEY], options)).stdout.trim().split('\n');
assert.deepEqual(await inPython(), Array(4).fill(TEXT));
await Promise.all(Array.from({ length: 30 }, modelCalls(proxy(1), KEY, 'word '.repeat(160_000))[0]));
await until('those are counted', () => usage().used === reported + 33 * 18 + 2 * 34, 20);
assert.equal(usage().estimated, 0);

// Streams that do not end reserve the whole quota, and pay when their client leaves.
spare.stalls = true;
const leaving = new AbortController();
const open = () => fetch(`${proxy(1)}/v1/chat/completions`, { method: 'POST', headers: { 'x-api-key': KEY }, body: '{"stream":true}', signal: leaving.signal });
const responses = await Promise.all(Array.from({ length: 63 }, open));
assert.equal(responses.filter(({ status }) => status === 429).length, 1);
leaving.abort();
await until('the streams have paid', () => usage().estimated === 62 * (4 + Math.ceil(TEXT.length / 4)), 20);

// All four SDKs fail with the reason, instead of sleeping until the next period.
Object.assign(tokens.spec.quota, { limit: 1, per: 'Month' });
apply([tokens]);
const errors = await Promise.all(modelCalls(proxy(1), KEY, 'hello').map((call) => call().catch(String)));
for (const error of [...errors, ...(await inPython())]) assert.match(error, /the quota is used up/);
process.exit(0);
