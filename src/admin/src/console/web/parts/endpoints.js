// Combines the nodes' views of a service's endpoints.

import { call, pathOf } from '../core/api.js';
import { query } from '../core/store.js';
import { FAILING_SHARE } from './basics.js';

/** @import { Api } from '../core/api.js' */
/** @import { Tone } from './icons.js' */

/** An endpoint as one node sees it. @typedef {Api['Endpoint']} Reading */
/** @typedef {{ name: string, readings: Map<number, Reading>, rate: number, failureShare: number, latency: number | null, tone: Tone, state: string }} Endpoint */
/** @typedef {{ latest: Api['EndpointViews'], endpoints: Endpoint[] }} Endpoints */

/** @param {Reading} reading */
const nameOf = ({ address, ip }) => (ip ? `${address} (${ip})` : address);

/**
 * Returns the reason why a node does not use an endpoint, or null if it does.
 * @param {Reading} reading
 */
export const disuse = ({ marked, exclusion, weight, status }) => marked ? 'out of use' : exclusion ?? (weight === 0 ? status.toLowerCase() : null);

/**
 * Returns true if an endpoint is in use although many of its requests fail.
 * @param {Endpoint} endpoint
 */
export const isFailing = ({ tone, failureShare }) => tone === 'good' && failureShare > FAILING_SHARE;

/** @param {Endpoint} endpoint */
const isFine = (endpoint) => endpoint.tone === 'good' && !isFailing(endpoint);

/** @param {Endpoint[]} endpoints */
export const faultsFirst = (endpoints) => endpoints.toSorted((one, other) => Number(isFine(one)) - Number(isFine(other)));

/**
 * @param {string} name
 * @param {Map<number, Reading>} readings
 * @returns {Endpoint}
 */
function combined(name, readings) {
  const all = [...readings.values()];
  /** @type {(factor: (recent: Api['EndpointTraffic']) => number) => number} */
  const weighted = (factor) => all.reduce((total, { recent }) => total + (recent ? recent.rate * factor(recent) : 0), 0);
  const rate = weighted(() => 1);
  const timedRate = weighted(({ latency }) => Number(latency !== null));
  const reasons = all.flatMap((reading) => disuse(reading) ?? []);
  const isFault = all.some((reading) => !reading.marked && reading.exclusion && reading.exclusion !== 'unchecked');
  const isEverywhere = reasons.length === all.length;
  return {
    name,
    readings,
    rate,
    failureShare: weighted(({ failureShare }) => failureShare) / (rate || 1),
    latency: timedRate ? weighted(({ latency }) => latency ?? 0) / timedRate : null,
    tone: !reasons.length ? 'good' : !isFault ? 'neutral' : isEverywhere ? 'bad' : 'warning',
    state: !reasons.length ? 'healthy' : isEverywhere ? String(reasons[0]) : `${reasons[0]} on ${reasons.length} of ${all.length}`,
  };
}

/**
 * Polls the endpoints of a service on all nodes.
 * @param {string} service
 */
export function endpointsOf(service) {
  const path = pathOf(['services', service, 'endpoints'], { nodes: 'all' });
  /** @type {() => Promise<Endpoints>} */
  const load = async () => {
    /** @type {Api['EndpointViews']} */
    const latest = await call(path);
    const all = (latest.nodes ?? []).flatMap((view) => view.endpoints.map((reading) => /** @type {const} */ ([view.nodeId, reading])));
    const groups = Map.groupBy(all, ([, reading]) => nameOf(reading));
    return { latest, endpoints: [...groups].map(([name, group]) => combined(name, new Map(group))) };
  };
  return query(path, load, { polls: true });
}
