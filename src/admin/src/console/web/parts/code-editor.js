// A text area for a resource, with line numbers, marks at errors, and help for the field at the cursor.

import { h } from '../core/dom.js';
import { outline } from '../core/outline.js';
import { fieldOf } from '../core/schema.js';
import { redraw } from '../core/store.js';

/** @import { Attributes } from '../core/dom.js' */

const ROWS_MIN = 14;

/** The index of the cursor's line. */
let cursorLine = 0;

/** @param {Event} event */
function followCursor({ target }) {
  const { value, selectionStart } = /** @type {HTMLTextAreaElement} */ (target);
  cursorLine = value.slice(0, selectionStart).split('\n').length - 1;
  redraw();
}

/**
 * Moves the cursor to the end of a line.
 * @param {number} line
 */
export function goToLine(line) {
  const area = /** @type {HTMLTextAreaElement} */ (document.querySelector('textarea.editor'));
  const end = area.value.split('\n').slice(0, line).join('\n').length;
  area.setSelectionRange(end, end);
  area.focus();
  cursorLine = line - 1;
  redraw();
}

/**
 * Describes the deepest known field of a path.
 * @param {string} kind
 * @param {string[]} path
 */
function help(kind, [first, ...names]) {
  const { schema, title } = fieldOf(kind, first === 'spec' ? names : []);
  const inner = schema?.items ?? schema;
  const choices = inner?.enum ? ['Values: ', inner.enum] : inner?.properties && ['Fields: ', Object.keys(inner.properties)];
  const list = choices && h('p.small', choices[0], h('code', [choices[1] ?? []].flat().join(', ')));
  return h('div.field-help', schema && [h('p', h('code', h('strong', title)), ' ', schema.description?.replaceAll('`', '')), list]);
}

/**
 * @param {string} kind
 * @param {Attributes & { value: string }} attributes
 * @param {(number | null)[]} faulty The numbers of the lines that have errors.
 */
export function codeEditor(kind, attributes, faulty) {
  const paths = outline(attributes.value);
  const marks = [...new Set(faulty)].map((line) => line && line <= paths.length && h('span.fault', { key: line, style: { top: `calc(var(--space-3) + ${line - 1} * 21px)` } }));
  const numbers = h('pre.gutter', { 'aria-hidden': 'true' }, paths.map((_, index) => index + 1).join('\n'));
  const rows = Math.max(paths.length + 1, ROWS_MIN);
  const area = h('textarea.editor.code', { 'aria-label': 'Document', rows, wrap: 'off', spellcheck: 'false', onkeyup: followCursor, onclick: followCursor, ...attributes });
  return [h('div.code-editor', marks, numbers, area), help(kind, paths[cursorLine] ?? [])];
}
