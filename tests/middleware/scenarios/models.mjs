// The SDKs of OpenAI and Anthropic fail over with a large prompt, by docs/failover.md.
import assert from 'node:assert/strict';

import { proxy, startCluster } from '../../console/cluster.mjs';
import { apply, resourcesIn } from '../helpers.mjs';
import { modelCalls, startModel, TEXT } from '../models.mjs';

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
process.exit(0);
