// The validity of certificates, including those for the hosts of routes.

import { pathOf } from '../core/api.js';
import { LOCAL, poll, status } from '../core/calls.js';
import { h } from '../core/dom.js';
import { fromNow } from '../core/format.js';
import { place, setParameters } from '../core/place.js';
import { badge, button, card, sorted, table } from '../parts/basics.js';
import { mark } from '../parts/icons.js';
import { resourceLink } from '../parts/kinds.js';
import { loaded } from '../parts/states.js';

/** @import { Api } from '../core/api.js' */
/** @import { Child } from '../core/dom.js' */
/** @import { Result } from '../core/store.js' */
/** @import { Column } from '../parts/basics.js' */

/** @typedef {Api['CertificateState']} Certificate */

const PAGE_SIZE = 100;

/** @param {Certificate} certificate */
function stateCell({ state, message, note }) {
  const tone = ['Pending', 'Skipped', 'WaitingForDns'].includes(state) ? 'neutral' : state === 'Valid' ? 'good' : 'bad';
  return [h('span.row', mark(tone), state), h('span.small', [message, note].filter(Boolean).join('; '))];
}

const EXPIRY_CODES = ['certificate-expiring', 'certificate-expired', 'renewal-overdue', 'renewal-missed'];

/** @param {Certificate} certificate */
function expiryCell({ name, expiresAt }) {
  if (!expiresAt) return '–';
  const text = h('span', { title: expiresAt }, `${Date.parse(expiresAt) < Date.now() ? 'expired' : 'expires'} ${fromNow(expiresAt)}`);
  const problem = status().data?.findings?.find(({ resource, code }) => resource === `Certificate/${name}` && EXPIRY_CODES.includes(code));
  return problem ? badge(problem.level === 'critical' ? 'bad' : 'warning', text) : text;
}

/** @type {Column<Certificate>[]} */
const COLUMNS = [
  { heading: 'Name', cell: (item) => resourceLink('Certificate', item.name), order: (item) => item.name },
  { heading: 'Expiry', cell: expiryCell, order: (item) => item.expiresAt ?? '' },
  { heading: 'State', class: 'long', cell: stateCell, order: (item) => item.state },
  { heading: 'Hosts', class: 'code muted clipped wide', cell: (item) => item.hosts.join(', ') },
  { heading: 'Renewal', class: 'muted wide', cell: (item) => (item.nextAttemptAt ? `${fromNow(item.nextAttemptAt)}, by ${item.issuer}` : item.issuer ? '–' : 'manual') },
];

/** @type {(prefix?: string) => Result<Api['CertificateStates']>} */
const states = (prefix) => poll(pathOf(['certificate-states'], { prefix, ...LOCAL }));

/**
 * Lists the certificates whose name or hosts contain `text`.
 * @param {string | undefined} text
 * @param {Child} nothing
 */
export const certificateList = (text, nothing) =>
  loaded(states(), ({ items }) => {
    const found = items.filter((item) => [item.name, ...item.hosts].join(' ').includes(text?.trim().toLowerCase() ?? ''));
    const shown = Number(place().parameters.rows) || PAGE_SIZE;
    const more = found.length > shown && h('div.card-footer', button('Show more', { onclick: () => setParameters({ rows: shown + PAGE_SIZE }) }));
    return found.length ? [table('Certificates', sorted(found, COLUMNS).slice(0, shown), (item) => item.name, COLUMNS), more] : nothing;
  });

/** @param {string} name */
export function validityCard(name) {
  const columns = COLUMNS.slice(1).map((column) => ({ ...column, order: undefined }));
  return card({ title: 'Validity' }, loaded(states(name), ({ items }) => table('Validity', items.filter((item) => item.name === name), (item) => item.name, columns)));
}
