// Combines the nodes' views of a service's endpoints.

import { call, pathOf } from '../core/api.js';
import { query } from '../core/store.js';

/** @import { Api } from '../core/api.js' */
/** @import { Tone } from './icons.js' */

/**
 * An endpoint as one node sees it. The rates are null until there are two samples.
 * @typedef {Api['Endpoint'] & { rate: number | null, failureRate: number | null }} Reading
 */
/** @typedef {{ name: string, readings: Map<number, Reading>, rate: number | null, failureShare: number, tone: Tone, state: string }} Endpoint */
/** @typedef {{ samples: Api['EndpointViews'][], latest: Api['EndpointViews'], endpoints: Endpoint[] }} Endpoints */

/** The number of polls over which rates are computed. */
const SAMPLES_MAX = 8;

/** @param {Api['Endpoint']} endpoint */
const nameOf = ({ address, ip }) => (ip ? `${address} (${ip})` : address);

/**
 * Returns the reason why a node does not use an endpoint, or null if it does.
 * @param {Api['Endpoint']} endpoint
 */
export const disuse = ({ exclusion, weight, status }) => exclusion ?? (weight === 0 ? status.toLowerCase() : null);

/**
 * @param {Api['ServiceEndpoints']} view
 * @param {Api['ServiceEndpoints'] | undefined} earlier
 * @returns {Reading[]}
 */
function readings(view, earlier) {
  const seconds = (Date.parse(view.at) - Date.parse(earlier?.at ?? view.at)) / 1000;
  const known = new Map(earlier?.endpoints.map((endpoint) => [nameOf(endpoint), endpoint]));
  return view.endpoints.map((endpoint) => {
    const before = known.get(nameOf(endpoint));
    const perSecond = (/** @type {'requests' | 'failures'} */ counter) => (before && seconds > 0 ? Math.max(endpoint[counter] - before[counter], 0) / seconds : null);
    return { ...endpoint, rate: perSecond('requests'), failureRate: perSecond('failures') };
  });
}

/**
 * @param {string} name
 * @param {Map<number, Reading>} readings
 * @returns {Endpoint}
 */
function combined(name, readings) {
  const all = [...readings.values()];
  const sum = (/** @type {'rate' | 'failureRate'} */ field) => all.reduce((total, reading) => total + (reading[field] ?? 0), 0);
  const reasons = all.flatMap((reading) => disuse(reading) ?? []);
  const isFault = all.some((reading) => reading.exclusion && reading.exclusion !== 'unchecked');
  const isEverywhere = reasons.length === all.length;
  return {
    name,
    readings,
    rate: all.some((reading) => reading.rate !== null) ? sum('rate') : null,
    failureShare: sum('failureRate') / (sum('rate') || 1),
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
  /** @type {(previous: Endpoints | undefined) => Promise<Endpoints>} */
  const load = async (previous) => {
    /** @type {Api['EndpointViews']} */
    const latest = await call(path);
    const samples = [...(previous?.samples ?? []), latest].slice(-SAMPLES_MAX);
    const all = (latest.nodes ?? []).flatMap((view) => {
      const earlier = samples.flatMap((sample) => sample.nodes ?? []).find((other) => other.nodeId === view.nodeId);
      return readings(view, earlier).map((reading) => /** @type {const} */ ([view.nodeId, reading]));
    });
    const groups = Map.groupBy(all, ([, reading]) => nameOf(reading));
    return { samples, latest, endpoints: [...groups].map(([name, group]) => combined(name, new Map(group))) };
  };
  return query(path, load, { polls: true });
}
