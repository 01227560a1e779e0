// The forms for a route's rate limit and a service's health check. They keep the fields that they do not show.

import { call, pathOf } from '../core/api.js';
import { LOCAL } from '../core/calls.js';
import { href } from '../core/place.js';
import { query } from '../core/store.js';
import { resourceLink } from '../parts/kinds.js';
import { listOf, numberOf, smallForm } from '../parts/small-form.js';
import { banner, loaded } from '../parts/states.js';

/** @import { Api } from '../core/api.js' */
/** @import { Kind } from '../core/calls.js' */
/** @import { Resource } from '../parts/small-form.js' */

/** @type {(plural: string, name: string) => Promise<Resource>} */
const read = (plural, name) => call(pathOf([plural, name], LOCAL));

/**
 * Reads a route, the policy with a limit that only this route uses, and the names of its other limits.
 * @param {Kind} kind
 * @param {string} name
 */
async function readLimits(kind, name) {
  const route = await read(kind.plural, name);
  /** @type {Api['RoutePath']} */
  const path = await call(pathOf([kind.plural, name, 'path']));
  const limits = path.rules.flatMap((rule) => rule.policies).filter((policy) => policy.state === 'applies' && policy.sections.includes('rateLimit'));
  const names = [...new Set(limits.map((policy) => policy.name))];
  for (const own of names.filter((policy) => route.spec.policies?.includes(policy))) {
    // The policy may be outside the client's scope.
    const policy = await read('policies', own).catch(() => null);
    if (!policy || policy.spec.listeners?.length || policy.spec.appliesTo) continue;
    /** @type {Api['SearchHitList']} */
    const users = await call(pathOf(['search'], { uses: `Policy/${own}`, ...LOCAL }));
    if (users.items.length === 1 && !users.continue) return { route, policy, others: names.filter((other) => other !== own) };
  }
  return { route, policy: null, others: names };
}

/**
 * @param {Kind} kind
 * @param {string} name
 */
export const rateLimitForm = (kind, name) =>
  loaded(query(`limits ${kind.name} ${name}`, () => readLimits(kind, name)), ({ route, policy, others }) => {
    const limit = policy?.spec.rateLimit ?? { per: '1m' };
    return smallForm({
      title: policy ? `Rate limit in policy ${policy.name}` : 'New rate limit',
      section: ['Policy', 'rateLimit'],
      note: others.map((other) => banner('neutral', 'The limit of policy ', resourceLink('Policy', other), ' applies too.')),
      fields: [
        { name: 'requests', label: 'Requests', value: limit.requests, required: true },
        { name: 'per', label: 'Per', value: limit.per, required: true },
        { name: 'by', label: 'Counted by', value: (limit.by ?? ['address']).join(', ') },
        ...(policy ? [] : [{ name: 'name', label: 'Name', value: `${name}-limit`, required: true, help: 'The name of the new policy, which is attached to the route.' }]),
      ],
      resources({ requests, per, by, name = '' }) {
        const rateLimit = { ...limit, requests: numberOf(requests), per, by: listOf(by) };
        if (policy) return [{ ...policy, spec: { ...policy.spec, rateLimit } }];
        const policies = [...new Set([...(route.spec.policies ?? []), name])];
        return [{ kind: 'Policy', name, revision: 0, spec: { rateLimit } }, { ...route, spec: { ...route.spec, policies } }];
      },
      message: `Set the rate limit of ${name}`,
      back: href([kind.plural, name]),
    });
  });

/** @param {string} name */
export const healthCheckForm = (name) =>
  loaded(query(`check ${name}`, () => read('services', name)), (service) => {
    const { healthCheck, protocol } = service.spec;
    const old = healthCheck?.active ?? { type: protocol === 'tcp' ? 'TCP' : 'HTTP' };
    const isHttp = (old.type ?? 'HTTP') === 'HTTP';
    return smallForm({
      title: 'Health check',
      section: ['Service', 'healthCheck', 'active'],
      fields: [
        ...(isHttp ? [{ name: 'path', label: 'Path', value: old.path ?? '/', required: true }] : []),
        { name: 'interval', label: 'Interval', value: old.interval ?? '5s', required: true },
        { name: 'timeout', label: 'Timeout', value: old.timeout ?? '1s', required: true },
        { name: 'unhealthyAfter', label: 'Unhealthy after', value: old.unhealthyAfter ?? 3, required: true },
      ],
      resources(entries) {
        const active = { ...old, ...entries, unhealthyAfter: numberOf(entries.unhealthyAfter) };
        return [{ ...service, spec: { ...service.spec, healthCheck: { ...healthCheck, active } } }];
      },
      message: `Set the health check of ${name}`,
      back: href(['services', name]),
    });
  });
