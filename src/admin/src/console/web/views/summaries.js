// The state of services and registries.

import { poll } from '../core/calls.js';
import { h } from '../core/dom.js';
import { ago, clock, count, duration, listed, moment, rate, sentence } from '../core/format.js';
import { FAILING_SHARE, card, errorShare, facts, table } from '../parts/basics.js';
import { disuse, endpointsOf, faultsFirst } from '../parts/endpoints.js';
import { mark } from '../parts/icons.js';
import { resourceLink } from '../parts/kinds.js';
import { banner, empty, loaded, partial } from '../parts/states.js';
import { drainBanners, drainButton, openAt } from './drains.js';

/** @import { Api } from '../core/api.js' */
/** @import { Endpoint, Endpoints, Reading } from '../parts/endpoints.js' */

const ROWS_MAX = 200;

/** @param {Reading | undefined} reading */
function readingCell(reading) {
  if (!reading) return h('span.muted', 'not known');
  const reason = disuse(reading);
  if (!reason) return Number(reading.recent?.failureShare) > FAILING_SHARE ? h('span.row', mark('bad'), h('strong', 'failing'), h('span.small', 'still in use')) : h('span.row', mark('good'), 'healthy');
  const since = reading.since && h('span.small', `since ${moment(reading.since)}`);
  return [h('span.row', mark(!reading.marked && reading.exclusion && reason !== 'unchecked' ? 'bad' : 'neutral'), h('strong', reason), since), h('span.small', reading.reason?.replace(`${reading.address}: `, ''))];
}

/**
 * Returns the sums of a service's queues on all nodes, and the longest of their recent waits.
 * @param {Api['ServiceEndpoints'][]} views
 */
function queueTable(views) {
  const queues = views.flatMap((view) => view.queue ?? []);
  const limit = Math.max(0, ...queues.map((queue) => queue.limit ?? 0));
  const sum = (/** @type {'open' | 'waiting'} */ field) => count(queues.reduce((total, queue) => total + queue[field], 0));
  return queues.length > 0 && table('Queue', ['queue'], (name) => name, [
    { heading: 'Limit of all nodes', class: 'number', cell: () => (limit ? count(limit) : '–') },
    { heading: 'Open requests', class: 'number', cell: () => sum('open') },
    { heading: 'Waiting requests', class: 'number', cell: () => sum('waiting') },
    { heading: 'Time in the queue', class: 'number', cell: () => duration(Math.max(...queues.map((queue) => queue.waitSeconds))) },
  ]);
}

/** @param {Endpoints} endpoints */
function endpointTable({ latest, endpoints }) {
  const views = latest.nodes ?? [];
  const warnings = [
    drainBanners(latest),
    latest.discoveryProblem && banner('warning', sentence(latest.discoveryProblem)),
    views.map((view) => view.breakerOpenUntil && banner('bad', `The breaker on node ${view.nodeId} is open until ${clock(view.breakerOpenUntil, true)}.`)),
    views.map((view) => view.panic && banner('warning', `Too few endpoints are healthy on node ${view.nodeId}, so it also uses unhealthy ones.`)),
  ];
  if (latest.files) return empty('server', 'This service needs no endpoints', `It serves the ${latest.files}.`);
  if (!endpoints.length) return [warnings, empty('server', 'This service has no endpoints', 'Its requests get 503.')];
  const any = (/** @type {Endpoint} */ endpoint) => [...endpoint.readings.values()][0];
  const rows = table('Endpoints', faultsFirst(endpoints).slice(0, ROWS_MAX), (endpoint) => endpoint.name, [
    { heading: 'Endpoint', class: 'code', cell: (endpoint) => endpoint.name },
    { heading: 'Failures', class: 'number', cell: (endpoint) => (endpoint.rate ? errorShare(endpoint.failureShare) : '–') },
    { heading: 'Requests/s', class: 'number', cell: (endpoint) => rate(endpoint.rate) },
    { heading: 'Mean latency', class: 'number', cell: (endpoint) => duration(endpoint.latency) },
    { heading: 'Open', cell: (endpoint) => openAt(latest, any(endpoint)?.address ?? '') || h('span.muted', '–') },
    ...views.map(({ nodeId }) => ({ heading: `Node ${nodeId}`, class: 'long', cell: (/** @type {Endpoint} */ endpoint) => readingCell(endpoint.readings.get(nodeId)) })),
    { heading: 'Source', class: 'muted widest', cell: (endpoint) => any(endpoint)?.origin },
    { heading: 'Weight', class: 'number wide', cell: (endpoint) => any(endpoint)?.weight },
    { heading: 'Action', cell: (endpoint) => drainButton(latest, any(endpoint)?.address ?? '') },
  ]);
  return [partial(latest.missing), warnings, rows, endpoints.length > ROWS_MAX && h('p.card-note', `${count(endpoints.length - ROWS_MAX)} more are not shown.`), queueTable(views)];
}

/** @param {string} service */
export const endpointsCard = (service) => card({ title: 'Endpoints', aside: 'Each node judges health by itself' }, loaded(endpointsOf(service), endpointTable));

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
