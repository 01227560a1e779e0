// The filters and links that live and kept requests share.

import { h, withFields } from '../core/dom.js';
import { href, place, setParameters } from '../core/place.js';
import { button, field } from './basics.js';

/** @import { Child } from '../core/dom.js' */

/** The label, parameter and flag of each filter. */
const FILTERS = /** @type {const} */ ([
  ['Route', 'route', '--route'],
  ['Service', 'service', '--service'],
  ['Host', 'host', '--host'],
  ['Status, such as 5xx', 'status', '--status'],
  ['Minimum duration', 'minDuration', '--min-duration'],
  ['Consumer', 'consumer', '--consumer'],
  ['Client address', 'client', '--client'],
  ['Request ID', 'id', '--'],
]);

/**
 * Returns the filters in the page's URL, their flags, and their form.
 * @param {Record<string, string | undefined>} fixed The filters that the user cannot change.
 * @param {Child} [further]
 */
export function requestFilters(fixed, further) {
  const filter = Object.fromEntries(FILTERS.map(([, name]) => [name, fixed[name] ?? place().parameters[name]]));
  const fields = FILTERS.map(([label, name]) => !fixed[name] && field(label, { name, placeholder: 'any', value: filter[name] ?? '' }));
  const flags = FILTERS.flatMap(([, name, flag]) => (filter[name] ? [flag, filter[name]] : []));
  return { filter, flags, form: h('form.card.filters', { onsubmit: withFields(setParameters) }, fields, further, button('Filter', { type: 'submit' })) };
}

/**
 * Returns the link that explains a request as it arrived.
 * @param {{ scheme?: string | null, listener?: string | null, method: string, host: string, path: string, client: string, peer: string, revision: number }} request
 */
export const explainHref = ({ scheme, listener, method, host, path, client, peer, revision }) =>
  href(['explain'], { url: `${scheme ? `${scheme}://` : ''}${host}${path}`, method, listener, peer, client: client !== peer && client, revision });
