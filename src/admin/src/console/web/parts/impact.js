// The effect that a change would have had on recent requests.

import { h } from '../core/dom.js';
import { capitalized, counted, percent, sentence } from '../core/format.js';
import { mark } from './icons.js';

/** @import { Api } from '../core/api.js' */
/** @import { Tone } from './icons.js' */

/** The parameters of a dry run that predicts its effect. */
export const DRY_RUN = { dryRun: true, impact: '1h' };

const EFFECTS_SHOWN = 6;

/** @type {Record<string, Tone>} */
const TONES = { harm: 'bad', lostGuard: 'bad', unknown: 'warning' };

/** @param {Api['ImpactEffect']} effect */
function effectItem({ class: name, share, text, example }) {
  const description = h('div.grow', capitalized(text), name !== 'change' && example && h('code.small', example));
  return h('li', { key: text }, mark(TONES[name] ?? 'neutral'), h('strong.share', share ? `${percent(share)}%` : 'Rare'), description);
}

/** @param {Api['WriteResult'] | undefined} result */
export function impactOf(result) {
  if (!result?.changed || !result.impact) return null;
  const { effects, effectsOmitted, requests, missing, gaps, available } = result.impact;
  const more = Math.max(effects.length - EFFECTS_SHOWN, 0) + effectsOmitted;
  const nothing = available ? 'No recorded request would be handled differently.' : 'It is not known.';
  const notes = [more && `and ${counted(more, 'further effect')}`, ...missing.map((node) => `without node ${node.id} (${node.reason})`), ...gaps];
  return h(
    'section.impact',
    { 'aria-label': 'Impact' },
    h('p', h('strong', 'Impact on the last hour'), ' ', h('span.muted', effects.length ? `Shares of ${counted(requests, 'request')} to the affected hosts` : nothing)),
    effects.length > 0 && h('ul', effects.slice(0, EFFECTS_SHOWN).map(effectItem)),
    notes.map((note) => note !== 0 && h('p.small', sentence(note))),
  );
}
