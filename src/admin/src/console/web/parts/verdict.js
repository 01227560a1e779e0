// Reads and words the verdict on a revision.
import { call, pathOf } from '../core/api.js';
import { LOCAL } from '../core/calls.js';
import { sentence } from '../core/format.js';

/** @import { Api } from '../core/api.js' */

/**
 * @param {number} revision
 * @returns {Promise<Api['RevisionVerdict']>}
 */
export const readVerdict = (revision) => call(pathOf(['revisions', revision, 'verdict'], LOCAL));

/** @param {Api['RevisionVerdict']} verdict */
export function verdictText({ summary, harm, notes, caution, missing, outcomes }) {
  const counts = outcomes.length ? [outcomes.map(({ outcome, before, after }) => `${after} ${outcome} (${before} before)`).join(', ')] : [];
  const gaps = missing.map(({ id }) => `node ${id} is not included`);
  return [...[summary, ...harm, ...notes, ...counts, ...gaps].map(sentence), caution ?? ''].join(' ').trim();
}

/** @param {Api['RevisionVerdict']} verdict */
export const verdictTone = ({ result, notes, missing }) => (result === 'harm' ? 'bad' : result === 'harmless' && !notes.length && !missing.length ? 'good' : 'warning');
