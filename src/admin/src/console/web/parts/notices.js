// Reports the results of actions.

import { asApiError } from '../core/api.js';
import { h } from '../core/dom.js';
import { listed, sentence } from '../core/format.js';
import { href } from '../core/place.js';
import { redraw, reload } from '../core/store.js';
import { icon, mark } from './icons.js';
import { readVerdict, verdictText, verdictTone } from './verdict.js';

/** @import { Api } from '../core/api.js' */
/** @import { Child } from '../core/dom.js' */
/** @import { Tone } from './icons.js' */

const SUCCESS_SHOWN_MS = 6000;
const WATCH_SECONDS = 3;

/** @type {{ tone: Tone, content: Child } | null} */
let current = null;
let isBusy = false;

function dismiss() {
  current = null;
  redraw();
}

/**
 * Shows a notice. Only a success disappears by itself.
 * @param {Tone} tone
 * @param {Child} content
 */
export function notify(tone, content) {
  const notice = { tone, content };
  current = notice;
  if (tone === 'good') setTimeout(() => current === notice && dismiss(), SUCCESS_SHOWN_MS);
  redraw();
}

export function noticeArea() {
  const close = h('button.plain', { type: 'button', 'aria-label': 'Dismiss', onclick: dismiss }, icon('close'));
  return h('div.notices', { role: 'status' }, current && h('div.notice', mark(current.tone), h('div.grow', current.content), close));
}

/** Returns true while a write is in flight. */
export const isWriting = () => isBusy;

/**
 * Runs one write at a time, reports its failure, and then loads the view's data again.
 * @param {() => Promise<unknown>} write
 */
export async function perform(write) {
  if (isBusy) return;
  isBusy = true;
  redraw();
  try {
    await write();
  } catch (thrown) {
    const error = asApiError(thrown);
    const effect = error.outcome === 'notApplied' ? 'Nothing was changed.' : 'The change may have been applied; check the history.';
    notify('bad', `${sentence(error.message)} ${effect}`);
  }
  isBusy = false;
  reload();
  redraw();
}

/**
 * Reports a write that waited for all nodes.
 * @param {Api['WriteResult']} result
 */
export function reportWrite({ revision, changed, members = [] }) {
  const late = members.filter((member) => !member.live).map((member) => `node ${member.id}`);
  if (!changed) notify('good', 'Nothing had to change.');
  else if (late.length) notify('warning', `Revision ${revision} is stored, but not yet live on ${listed(late)}.`);
  else notify('good', `Revision ${revision} is live on all nodes.`);
  if (changed) watch(revision);
}

/**
 * Adds the verdict to the notice about a write, if the revision has traffic.
 * @param {number} revision
 */
async function watch(revision) {
  const written = current;
  for (let second = 1; second <= WATCH_SECONDS; second++) {
    await new Promise((resolve) => setTimeout(resolve, 1000));
    const verdict = await readVerdict(revision).catch(() => null);
    if (!verdict?.hasTraffic) return;
    const content = [written?.content, ` ${verdictText(verdict)} `];
    if (verdict.result === 'harm') return notify('bad', [content, h('a.action', { href: href(['history', revision]) }, `Open revision ${revision}`)]);
    if (second === WATCH_SECONDS && current === written && written?.tone === 'good') notify(verdict.result === 'quiet' ? 'good' : verdictTone(verdict), content);
  }
}
