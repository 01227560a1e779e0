// The card of a consumer's usage of quotas.

import { poll } from '../core/calls.js';
import { h } from '../core/dom.js';
import { count } from '../core/format.js';
import { card, table } from '../parts/basics.js';
import { loaded } from '../parts/states.js';

/** @import { Api } from '../core/api.js' */

/** @param {Api['UsagePage']} page */
function chart({ items }) {
  const scale = (/** @type {string} */ policy) => Math.max(...items.filter((row) => row.policy === policy).flatMap((row) => [row.used, row.limit ?? 1]));
  return table('Usage', items, (row) => `${row.policy} ${row.period} ${row.formerUnit}`, [
    { heading: 'Policy', cell: (row) => row.policy },
    { heading: 'Period', cell: (row) => row.period + (row.formerUnit ? ` in ${row.formerUnit}` : '') },
    { heading: 'Share', cell: (row) => h('progress.usage', { max: scale(row.policy), value: row.used, 'aria-label': `Used in ${row.period}` }) },
    { heading: 'Used', class: 'number', cell: (row) => count(row.used) + (typeof row.limit === 'number' ? ` of ${count(row.limit)}` : '') },
    { heading: 'Estimated', class: 'number', cell: (row) => count(row.estimated) },
  ]);
}

/** @param {string} consumer */
export function usageCard(consumer) {
  const usage = poll(`usage?consistency=local&caller=${encodeURIComponent(consumer)}`);
  return Boolean(usage.error || usage.data?.items.length) && card({ title: 'Usage' }, loaded(usage, chart));
}
