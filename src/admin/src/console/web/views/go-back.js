// Undoes a revision, or rolls back to the one before it, after a dry run of both.

import { call, pathOf } from '../core/api.js';
import { latestRevision, mayWrite, whoami } from '../core/calls.js';
import { h, withFields, withText } from '../core/dom.js';
import { command, counted, listed, sentence } from '../core/format.js';
import { href } from '../core/place.js';
import { query, redraw } from '../core/store.js';
import { button, card, copyButton, field } from '../parts/basics.js';
import { difference } from '../parts/difference.js';
import { mark } from '../parts/icons.js';
import { DRY_RUN, impactOf } from '../parts/impact.js';
import { isWriting, perform, reportWrite } from '../parts/notices.js';
import { banner, consent, findings, hasPassed, verdict } from '../parts/states.js';
import { tryControl } from '../parts/try.js';

/** @import { Api, Parameters } from '../core/api.js' */
/** @import { Result } from '../core/store.js' */
/** @import { Tone } from '../parts/icons.js' */

/** @typedef {{ title: string, text: string, action: string, words: (string | number)[], json: Api['Rollback'] }} Way */

/** The user's entries for the revision that is shown, and the latest revision when the user chose a way. */
let form = { revision: 0, choice: 0, message: '', chosenAt: 0 };

/** @param {number} choice */
function choose(choice) {
  Object.assign(form, { choice, chosenAt: latestRevision() });
  redraw();
}

/**
 * @param {Way} way
 * @returns {Result<Api['WriteResult']>}
 */
const dryRunOf = ({ json }) => query(JSON.stringify(json), () => call(pathOf(['rollback'], DRY_RUN), { method: 'POST', json }), { version: latestRevision() });

/**
 * Returns the most important finding of a dry run.
 * @param {Result<Api['WriteResult']>} dryRun
 * @returns {[Tone, string]}
 */
function outlook({ data, error }) {
  if (error) return ['bad', error.status === 409 ? 'Its resources have changed since.' : error.status === 403 ? 'Your account may not do this.' : 'This is not possible now.'];
  if (!data) return ['neutral', 'Checking…'];
  const [risk] = [...(data.risks ?? []), ...(data.impact?.risks ?? []), ...(data.lostGuards ?? []), ...data.warnings];
  if (risk) return ['warning', sentence(risk)];
  return data.changed ? ['good', `Changes ${counted((data.changes?.length ?? 0) + (data.changesOmitted ?? 0), 'resource')}, without warnings.`] : ['neutral', 'Nothing would change.'];
}

/**
 * @param {Way} way
 * @param {number} index
 */
function option(way, index) {
  const [tone, finding] = outlook(dryRunOf(way));
  const text = h('span.grow', h('strong', way.title), h('span.muted', way.text), h('span.finding', { class: tone }, mark(tone), h('span', finding)));
  return h('label.option', h('input', { type: 'radio', name: 'way', checked: form.choice === index, onchange: () => choose(index) }), text);
}

/**
 * @param {number} revision
 * @param {Api['Change'][]} changes
 */
export function goBack(revision, changes) {
  if (!mayWrite()) return h('p.card.card-note', 'An editor can undo this revision here.');
  if (form.revision !== revision) form = { revision, choice: 0, message: '', chosenAt: 0 };
  const later = Math.max(latestRevision() - revision, 0);
  /** @type {Way} */
  const undo = {
    title: `Undo only ${revision}`,
    text: `Reverts ${listed(changes.map((change) => change.name))}.`,
    action: `Undo ${revision}`,
    words: ['undo', revision],
    json: { revert: revision },
  };
  /** @type {Way} */
  const rollback = {
    title: `Roll everything back to ${revision - 1}`,
    text: later ? `Also undoes ${counted(later, 'later revision')}.` : 'There are no later revisions.',
    action: `Roll back to ${revision - 1}`,
    words: ['rollback', revision - 1],
    json: { toRevision: revision - 1 },
  };
  const way = form.choice ? rollback : undo;
  const dryRun = dryRunOf(way);
  const isOutdated = way === rollback && latestRevision() > form.chosenAt && !isWriting();
  // A rollback must not undo a revision that the user has not seen. An undo has its own check.
  const headers = way === rollback ? { 'if-match': `"${form.chosenAt}"` } : undefined;
  /** @type {(parameters: Parameters) => Promise<Api['WriteResult']>} */
  const write = (parameters) => call(pathOf(['rollback'], parameters), { method: 'POST', json: way.json, message: form.message.trim() || way.action, headers });
  const disabled = !hasPassed(dryRun) || isOutdated || isWriting();
  const onsubmit = withFields(() =>
    perform(async () => {
      const result = await write({ wait: 'live', ...consent(dryRun.data) });
      reportWrite(result);
      location.hash = href(['history', result.revision]);
    }),
  );
  const actions = [
    copyButton('Copy as command', () => command([...way.words, '--wait'], { message: form.message })),
    tryControl(dryRun.data, disabled, write),
    button(way.action, { type: 'submit', form: 'go-back', icon: 'undo', class: 'primary', disabled }),
  ];
  const body = h(
    'div.stack.padded',
    h('div.options', { role: 'radiogroup', 'aria-label': 'Way back' }, (whoami().data?.scope ? [undo] : [undo, rollback]).map(option)),
    isOutdated && banner('warning', `The rollback would now also undo revision ${latestRevision()}. `, button('Include it', { onclick: () => choose(1) })),
    findings(dryRun),
    impactOf(dryRun.data),
    field('Message', { value: form.message, placeholder: way.action, oninput: withText((text) => (form.message = text)) }),
  );
  const effect = way === rollback && later > 0 && dryRun.data?.changes && difference(dryRun.data.changes, ['Now', 'After the rollback']);
  const aside = `Either way adds revision ${latestRevision() + 1}; history stays`;
  // The bar is outside the card, so that it stays in view next to a long difference.
  return [card({ title: 'Go back', aside }, h('form', { key: revision, id: 'go-back', onsubmit }, body, effect)), h('div.action-bar', verdict(dryRun), h('div.row.wrap', actions))];
}
