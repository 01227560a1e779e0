// The state of services, certificates and registries.

import { pathOf } from '../core/api.js';
import { LOCAL, poll } from '../core/calls.js';
import { h } from '../core/dom.js';
import { ago, clock, count, day, listed, moment, rate, sentence } from '../core/format.js';
import { card, errorShare, facts, table } from '../parts/basics.js';
import { disuse, endpointsOf } from '../parts/endpoints.js';
import { mark } from '../parts/icons.js';
import { problemsOf } from '../parts/problems.js';
import { resourceLink } from '../parts/kinds.js';
import { banner, empty, loaded, partial } from '../parts/states.js';

/** @import { Api } from '../core/api.js' */
/** @import { Result } from '../core/store.js' */
/** @import { Endpoint, Endpoints, Reading } from '../parts/endpoints.js' */

const ROWS_MAX = 200;

/** @param {Reading | undefined} reading */
function readingCell(reading) {
  if (!reading) return h('span.muted', 'not known');
  const reason = disuse(reading);
  if (!reason) return h('span.row', mark('good'), 'healthy', reading.rate !== null && h('span.small', `${rate(reading.rate)} /s`));
  const since = reading.since && h('span.small', `since ${moment(reading.since)}`);
  return [h('span.row', mark(reading.exclusion && reason !== 'unchecked' ? 'bad' : 'neutral'), h('strong', reason), since), h('span.small', reading.reason?.replace(`${reading.address}: `, ''))];
}

/** @param {Endpoints} endpoints */
function endpointTable({ latest, endpoints }) {
  const views = latest.nodes ?? [];
  const warnings = [
    latest.discoveryProblem && banner('warning', sentence(latest.discoveryProblem)),
    views.map((view) => view.breakerOpenUntil && banner('bad', `The breaker on node ${view.nodeId} is open until ${clock(view.breakerOpenUntil, true)}.`)),
    views.map((view) => view.panic && banner('warning', `Too few endpoints are healthy on node ${view.nodeId}, so it also uses unhealthy ones.`)),
  ];
  if (latest.files) return empty('server', 'This service needs no endpoints', `It serves the ${latest.files}.`);
  if (!endpoints.length) return [warnings, empty('server', 'This service has no endpoints', 'Its requests get 503.')];
  const any = (/** @type {Endpoint} */ endpoint) => [...endpoint.readings.values()][0];
  const faultsFirst = endpoints.toSorted((one, other) => Number(one.tone === 'good') - Number(other.tone === 'good'));
  const rows = table('Endpoints', faultsFirst.slice(0, ROWS_MAX), (endpoint) => endpoint.name, [
    { heading: 'Endpoint', class: 'code', cell: (endpoint) => endpoint.name },
    ...views.map(({ nodeId }) => ({ heading: `Node ${nodeId}`, class: 'long', cell: (/** @type {Endpoint} */ endpoint) => readingCell(endpoint.readings.get(nodeId)) })),
    { heading: 'Source', class: 'muted wide', cell: (endpoint) => any(endpoint)?.origin },
    { heading: 'Weight', class: 'number wide', cell: (endpoint) => any(endpoint)?.weight },
    { heading: 'Failures', class: 'number', cell: (endpoint) => (endpoint.rate ? errorShare(endpoint.failureShare) : '–') },
  ]);
  return [partial(latest.missing), warnings, rows, endpoints.length > ROWS_MAX && h('p.card-note', `${count(endpoints.length - ROWS_MAX)} more are not shown.`)];
}

/** @param {string} service */
export const endpointsCard = (service) => card({ title: 'Endpoints', aside: 'Each node judges health by itself' }, loaded(endpointsOf(service), endpointTable));

/** @param {Api['CertificateState']} certificate */
function stateCell({ name, state, message, note }) {
  const tone = state === 'Pending' || state === 'Skipped' ? 'neutral' : state !== 'Valid' ? 'bad' : problemsOf('Certificate', name).length ? 'warning' : 'good';
  return [h('span.row', mark(tone), state), h('span.small', [message, note].filter(Boolean).join('; '))];
}

/**
 * Shows the validity of one certificate, or of all including those for the hosts of routes.
 * @param {string} [name]
 */
export function certificateStates(name) {
  /** @type {Result<Api['CertificateStates']>} */
  const states = poll(pathOf(['certificate-states'], { prefix: name, ...LOCAL }));
  if (states.data?.items.length === 0) return null;
  const show = (/** @type {Api['CertificateStates']} */ { items }) =>
    table('Validity', items.filter((item) => !name || item.name === name).slice(0, ROWS_MAX), (item) => item.name, [
      { heading: 'Certificate', cell: (item) => resourceLink('Certificate', item.name) },
      { heading: 'State', class: 'long', cell: stateCell },
      { heading: 'Hosts', class: 'code muted clipped wide', cell: (item) => item.hosts.join(', ') },
      { heading: 'Expires', cell: (item) => (item.expiresAt ? day(item.expiresAt) : '–') },
      { heading: 'Renewal', class: 'muted wide', cell: (item) => (item.nextAttemptAt ? `${moment(item.nextAttemptAt)}, by ${item.issuer}` : item.issuer ? '–' : 'manual') },
    ]);
  return card({ title: 'Validity' }, loaded(states, show));
}

/** @param {string} name */
export function registryCard(name) {
  /** @param {Api['Registries']} registries */
  function show({ registries }) {
    const registry = registries.find((other) => other.name === name);
    if (!registry) return empty('compass', 'No node is reading this registry');
    return [
      registry.problems.map((problem) => banner('warning', problem)),
      facts([
        ['Last response', registry.answeredAt ? ago(registry.answeredAt) : 'none yet'],
        ['Services', `${count(registry.services)}, of which ${count(registry.failedServices)} failed`],
        ['Instances', listed([`${count(registry.instances)} listed`, `${count(registry.ready)} ready`, `${count(registry.held)} held`])],
        ['Generated routes', registry.routes.length > 0 && h('span.row.wrap', registry.routes.slice(0, ROWS_MAX).map((route) => resourceLink('Route', route)))],
      ]),
    ];
  }
  return card({ title: 'State' }, loaded(poll('registries'), show));
}
