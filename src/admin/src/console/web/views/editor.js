// Edits a resource as YAML, with a dry run while typing.

import { call, pathOf } from '../core/api.js';
import { LOCAL, documentOf, follow, latestRevision, mayWrite, revisions, whoami } from '../core/calls.js';
import { h, withFields, withText } from '../core/dom.js';
import { command } from '../core/format.js';
import { merge } from '../core/lines.js';
import { lineOf, nameOf } from '../core/outline.js';
import { href } from '../core/place.js';
import { query, redraw } from '../core/store.js';
import { button, card, copyButton, field, pageHeader } from '../parts/basics.js';
import { codeEditor, goToLine } from '../parts/code-editor.js';
import { difference } from '../parts/difference.js';
import { looks, resourceLink } from '../parts/kinds.js';
import { DRY_RUN, impactOf } from '../parts/impact.js';
import { isWriting, perform, reportWrite } from '../parts/notices.js';
import { banner, consent, empty, findings, hasPassed, loaded, verdict } from '../parts/states.js';
import { tryControl } from '../parts/try.js';

/** @import { Api, ApiError, Options } from '../core/api.js' */
/** @import { Kind } from '../core/calls.js' */
/** @import { Child } from '../core/dom.js' */

/** A stored document. Revision 0 means that the resource does not exist. @typedef {{ text: string, revision: number }} Version */
/** @typedef {{ key: string, base: Version, text: string, checkedText: string, message: string, isTried?: boolean }} Draft */

const TYPING_PAUSE_MS = 300;

/** The drafts outlive their view, so that following a link loses nothing. @type {Map<string, Draft>} */
const drafts = new Map();
/** @type {number | undefined} */
let typingTimer;

const isEdited = (/** @type {Draft} */ draft) => draft.text !== draft.base.text;

/** @param {Version} stored */
const isPromoted = ({ revision }) => revision > 0 && revisions({ limit: 100 }).data?.items.some((it) => it.revision === revision && it.message?.startsWith('Trial '));

addEventListener('beforeunload', (event) => [...drafts.values()].some(isEdited) && event.preventDefault());

/**
 * Returns the draft for `key`. A draft without edits follows the stored version, and so does one whose trial was promoted.
 * @param {string} key
 * @param {Version} stored
 */
function draftOf(key, stored) {
  const draft = drafts.get(key) ?? { key, base: stored, text: stored.text, checkedText: stored.text, message: '' };
  drafts.set(key, draft);
  if ((!isEdited(draft) || (draft.isTried && isPromoted(stored))) && draft.base.revision !== stored.revision) rebase(draft, stored, stored.text);
  return draft;
}

/** @type {(draft: Draft, base: Version, text: string) => void} */
function rebase(draft, base, text) {
  Object.assign(draft, { base, text, checkedText: text });
  redraw();
}

/** @type {(draft: Draft, text: string) => void} */
function type(draft, text) {
  Object.assign(draft, { text, isTried: false });
  clearTimeout(typingTimer);
  typingTimer = setTimeout(() => rebase(draft, draft.base, draft.text), TYPING_PAUSE_MS);
  redraw();
}

/**
 * Returns true if a new draft has several documents, which are applied like a file.
 * @param {Draft} draft
 */
const hasSeveral = ({ base, checkedText }) => !base.revision && /^kind:[^]*^---[^]*^kind:/m.test(checkedText);

/** @type {(draft: Draft) => Options} */
function writeOptions(draft) {
  const { revision } = draft.base;
  /** @type {Record<string, string>} */
  const headers = revision ? { 'if-match': `"${revision}"` } : { 'if-none-match': '*' };
  return { method: 'PUT', yaml: draft.checkedText, headers: hasSeveral(draft) ? {} : headers };
}

/**
 * Shows a change that was stored while the user was editing, and the ways to continue.
 * @param {Draft} draft
 * @param {Version} stored
 * @param {{ kind: Kind, name: string }} resource
 */
function conflict(draft, stored, { kind, name }) {
  if (!stored.revision) {
    const recreate = button('Create it again with my text', { onclick: () => rebase(draft, stored, draft.text) });
    return h('div.stack.padded', banner('warning', 'This resource was deleted while you were editing. Your text is kept.'), h('div.row', recreate));
  }
  const merged = merge(draft.base.text, draft.text, stored.text);
  /** @type {Api['Difference'] | undefined} */
  const since = follow(pathOf(['revisions', `${draft.base.revision}..${stored.revision}`], LOCAL)).data;
  const theirs = since?.changes.filter((change) => change.kind === kind.name && change.name === name) ?? [];
  const choices = [
    merged !== null && button('Merge it into my text', { class: 'primary', onclick: () => rebase(draft, stored, merged) }),
    button(merged === null ? 'Continue with my text' : 'Keep only my text', { onclick: () => rebase(draft, stored, draft.text) }),
  ];
  const advice = merged === null ? 'Both changes touch the same lines, so add theirs by hand, and then continue.' : 'Your text is kept.';
  return [
    h('div.stack.padded', banner('warning', `Revision ${stored.revision} changed this resource while you were editing. ${advice}`), h('div.row.wrap', choices)),
    difference(theirs, ['When you began', `Now, at ${stored.revision}`]),
  ];
}

/**
 * Returns the errors in a document, each with its line if that is known.
 * @param {ApiError} error
 * @param {string} text
 */
function locatedErrors({ errors, message }, text) {
  const stated = (/** @type {string} */ words) => Number(/\bline (\d+),? column/.exec(words)?.[1]) || null;
  const all = errors.length || !stated(message) ? errors : [{ path: '', message }];
  return all.map((error) => ({ ...error, line: error.path && !error.path.startsWith('/items/') ? lineOf(text, error.path) : stated(error.message) }));
}

/** @param {{ path: string, message: string, line: number | null }} error */
function errorBanner({ path, message, line }) {
  const link = line && h('button.action', { type: 'button', onclick: () => goToLine(line) }, `Line ${line}`);
  return banner('bad', link, ' ', path && [h('code', path), ' '], message);
}

/**
 * @param {Kind} kind
 * @param {string} name
 * @param {Draft} draft
 * @param {Child} blocker The content that replaces the dry run while the draft cannot be applied.
 */
function form(kind, name, draft, blocker) {
  const path = [kind.plural, name];
  const target = hasSeveral(draft) ? ['config'] : path;
  /** @type {() => Promise<Api['WriteResult']>} */
  const load = () => call(pathOf(target, DRY_RUN), writeOptions(draft));
  const checked = blocker ? null : query(`dry run ${draft.key}`, load, { version: `${draft.base.revision} ${latestRevision()} ${draft.checkedText}` });
  const dryRun = checked && { ...checked, isCurrent: checked.isCurrent && draft.text === draft.checkedText };
  const onsubmit = withFields(() =>
    perform(async () => {
      reportWrite(await call(pathOf(target, { wait: 'live', ...consent(dryRun?.data) }), { ...writeOptions(draft), message: draft.message }));
      drafts.delete(draft.key);
      location.hash = href(hasSeveral(draft) ? [kind.plural] : path);
    }),
  );
  function discard() {
    drafts.delete(draft.key);
    location.hash = href(draft.base.revision ? path : [kind.plural]);
  }
  const errors = dryRun?.error ? locatedErrors(dryRun.error, draft.checkedText) : [];
  const isTaken = !draft.base.revision && dryRun?.error?.status === 412;
  const taken = isTaken && banner('bad', resourceLink(kind.name, name), ' already exists. Choose another name, or edit it.');
  const text = codeEditor(kind.name, { readonly: isWriting(), value: draft.text, oninput: withText((text) => type(draft, text)) }, errors.map(({ line }) => line));
  const changes = dryRun?.data?.changes?.length ? difference(dryRun.data.changes, ['Now', 'After applying']) : !dryRun?.error && empty('edit', 'The difference appears as you type');
  const disabled = !dryRun || !hasPassed(dryRun) || isWriting();
  const actions = [
    copyButton('Copy as command', () => command(['apply', '-f', '-', '--wait'], { message: draft.message, input: draft.text })),
    button('Discard', { onclick: discard }),
    // The draft stays, so that an aborted trial loses no text.
    tryControl(dryRun?.data, disabled, (parameters) => ((draft.isTried = true), call(pathOf(target, parameters), { ...writeOptions(draft), message: draft.message }))),
    button('Apply', { type: 'submit', icon: 'check', class: 'primary', disabled }),
  ];
  const message = field('Message', { value: draft.message, placeholder: 'Why are you making this change?', oninput: withText((text) => (draft.message = text)) });
  return h(
    'form.columns.editing',
    { onsubmit },
    card({ title: 'Document' }, text),
    card({ title: 'Effect' }, blocker || taken || [errors.length ? errors.map(errorBanner) : dryRun && findings(dryRun), changes, !dryRun?.error && impactOf(dryRun?.data)]),
    h('div.card.whole', h('div.padded.top', message)),
    h('div.action-bar.whole', dryRun ? verdict(dryRun) : h('span'), h('div.row.wrap', actions)),
  );
}

const forbidden = () => h('div.card', empty('lock', 'Your account may not change this', 'It needs the role editor, and a scope that includes the kind.'));

/**
 * @param {Kind} kind
 * @param {string} name
 */
export function editor(kind, name) {
  if (!mayWrite(kind)) return forbidden();
  const key = `${kind.name}/${name}`;
  const result = documentOf(kind, name);
  const wasDeleted = result.error?.status === 404 && drafts.has(key);
  return loaded(wasDeleted ? { ...result, data: { text: '', revision: 0 } } : result, (stored) => {
    const draft = draftOf(key, stored);
    return form(kind, name, draft, stored.revision !== draft.base.revision && !isWriting() && conflict(draft, stored, { kind, name }));
  });
}

/** @param {Kind} kind */
export function newResourceView(kind) {
  const { one, example } = looks(kind.name);
  const draft = draftOf(`new ${kind.name}`, { text: `kind: ${kind.name}\nname: ${whoami().data?.scope?.prefixes?.[0] ?? ''}example\nspec:\n${example.replace(/^/gm, '  ')}\n`, revision: 0 });
  // The node checks that this is the name in the document.
  const name = nameOf(draft.checkedText)?.replace(/^\.+$/, '');
  const unnamed = !name && banner('warning', 'The document needs a line such as ', h('code', 'name: orders'), '.');
  return [pageHeader(`New ${one}`, { subtitle: kind.description }), mayWrite(kind) ? form(kind, name ?? '', draft, unnamed) : forbidden()];
}
