// Shows the changes of resources side by side.

import { h } from '../core/dom.js';
import { counted } from '../core/format.js';
import { commonEnds, edits, yamlLines } from '../core/lines.js';
import { badge } from './basics.js';
import { icon } from './icons.js';
import { looks, resourceLink } from './kinds.js';

/** @import { Api } from '../core/api.js' */
/** @import { Child } from '../core/dom.js' */

/** @typedef {{ number: number, text: string }} Side */
/** @typedef {{ before?: Side, after?: Side, isChanged: boolean }} Row */

const CONTEXT_LINES = 3;
const ROWS_MAX = 400;
const CHANGES_MAX = 50;

/**
 * Pairs the lines of two texts.
 * @param {string[]} before
 * @param {string[]} after
 */
function rows(before, after) {
  /** @type {Row[]} */
  const all = [];
  let left = 0;
  let right = 0;
  const nextLeft = () => ({ text: before[left] ?? '', number: ++left });
  const nextRight = () => ({ text: after[right] ?? '', number: ++right });
  for (const edit of [...edits(before, after), { start: before.length, end: before.length, lines: [] }]) {
    while (left < edit.start) all.push({ before: nextLeft(), after: nextRight(), isChanged: false });
    const rightEnd = right + edit.lines.length;
    while (left < edit.end || right < rightEnd) {
      all.push({ before: left < edit.end ? nextLeft() : undefined, after: right < rightEnd ? nextRight() : undefined, isChanged: true });
    }
  }
  return all;
}

/**
 * Marks the words in which `text` differs from `other`.
 * @param {string} text
 * @param {string} other
 */
function marked(text, other) {
  const words = text.split(/(\s+)/);
  const { head, tail } = commonEnds(words, other.split(/(\s+)/));
  const end = words.length - tail;
  const isRelated = /\w/.test(words.slice(0, head).join(''));
  return isRelated && head < end ? [words.slice(0, head).join(''), h('mark', words.slice(head, end).join('')), words.slice(end).join('')] : text;
}

/** @param {Row} row */
function drawRow({ before, after, isChanged }) {
  /** @type {(side: Side | undefined, other: Side | undefined, position: string, sign: string) => Child} */
  const half = (side, other, position, sign) =>
    h(
      'div.half',
      { class: `${position} ${!side ? 'absent' : isChanged ? 'changed' : 'same'}` },
      side && [h('span.line-number', side.number), h('span.sign', isChanged && sign), h('span.grow', isChanged && other ? marked(side.text, other.text) : side.text)],
    );
  return h('div.pair', half(before, after, 'before', '-'), half(after, before, 'after', '+'));
}

/** @type {WeakMap<Api['Change'], Child>} */
const drawn = new WeakMap();

/** @param {Api['Change']} change */
function drawLines(change) {
  const all = rows(change.before ? yamlLines(change.before) : [], change.after ? yamlLines(change.after) : []);
  const isNear = (/** @type {number} */ index) => all.slice(Math.max(index - CONTEXT_LINES, 0), index + CONTEXT_LINES + 1).some((row) => row.isChanged);
  const kept = [...all.entries()].filter(([index]) => isNear(index));
  const lines = kept.slice(0, ROWS_MAX).map(([index, row], position) => [position > 0 && !isNear(index - 1) && h('div.fold', '⋯'), drawRow(row)]);
  return [h('div.lines', lines), kept.length > ROWS_MAX && h('p.card-note', `${counted(kept.length - ROWS_MAX, 'more line')} not shown.`)];
}

/** @param {Api['Change']} change */
function drawChange(change) {
  // The comparison is too slow to repeat for every poll.
  if (!drawn.has(change)) drawn.set(change, drawLines(change));
  const { kind, name } = change;
  const header = h('div.change-header', icon(looks(kind).icon), h('span.muted', kind), resourceLink(kind, name), badge('neutral', change.change));
  return h('div', { key: `${kind}/${name}` }, header, drawn.get(change));
}

/**
 * @param {Api['Change'][]} changes
 * @param {[string, string]} headings
 */
export function difference(changes, headings) {
  const more = changes.length - CHANGES_MAX;
  return h(
    'div.difference',
    h('div.pair.headings', headings.map((heading) => h('div', heading))),
    changes.slice(0, CHANGES_MAX).map(drawChange),
    more > 0 && h('p.card-note', `${counted(more, 'more resource')} not shown.`),
  );
}
