// The control that starts a trial instead of a write.

import { h, withText } from '../core/dom.js';
import { href } from '../core/place.js';
import { button } from './basics.js';
import { notify, perform } from './notices.js';
import { consent } from './states.js';

/** @import { Api, Parameters } from '../core/api.js' */

const TRIABLE = ['Route', 'GRPCRoute', 'Service', 'Policy'];
const LENGTHS = { '1m': '1 minute', '5m': '5 minutes', '30m': '30 minutes', '1h': '1 hour' };

let length = '5m';

/**
 * Describes the button and the choice of a length, unless the dry run has a kind that cannot be tried.
 * @param {Api['WriteResult'] | undefined} dryRun
 * @param {boolean} disabled
 * @param {(parameters: Parameters) => Promise<Api['WriteResult']>} write
 */
export function tryControl(dryRun, disabled, write) {
  if (dryRun?.changes?.some(({ kind }) => !TRIABLE.includes(kind))) return null;
  const onclick = () =>
    perform(async () => {
      const { trial } = await write({ trial: length, ...consent(dryRun) });
      if (trial) location.hash = href(['trials', trial.id]);
      else notify('good', 'Nothing had to change.');
    });
  const options = Object.entries(LENGTHS).map(([value, label]) => h('option', { value }, `for ${label}`));
  const title = 'Serve the change to a share of the requests, and apply it only if they do no worse than the others';
  return h('span.row', button('Try', { icon: 'play', title, disabled, onclick }), h('select', { 'aria-label': 'Length of a trial', value: length, onchange: withText((text) => (length = text)) }, options));
}
