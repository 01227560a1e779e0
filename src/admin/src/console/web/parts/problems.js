// Lists problems, each with a link to the view that helps.

import { call } from '../core/api.js';
import { mayWrite, status } from '../core/calls.js';
import { h } from '../core/dom.js';
import { moment, sentence } from '../core/format.js';
import { href } from '../core/place.js';
import { icon } from './icons.js';
import { looks, resourceHref } from './kinds.js';
import { perform } from './notices.js';

/** @import { Api } from '../core/api.js' */

/**
 * Returns the label and target of a problem's link.
 * @param {Api['Alert']} problem
 * @returns {[string, string]}
 */
function remedy({ name: alert, resource, revision, nodes }) {
  const [kind, name = ''] = resource?.split('/') ?? [];
  if (revision) return ['Review the change', href(['history', revision])];
  if (!kind) return ['Show nodes', href(['nodes'])];
  if (alert === 'RaftgateHandshakesFailing') return ['Show certificates', href(['certificates'])];
  if (kind === 'Account') return ['Show tokens', href(['access'])];
  if (kind !== 'Service') return [`Show ${looks(kind).one}`, resourceHref(kind, name)];
  const isEverywhere = nodes.length === status().data?.nodes.filter((node) => node.traffic).length;
  return [isEverywhere ? 'Show endpoints' : 'Compare nodes', resourceHref(kind, name)];
}

/** @param {Api['Alert']} problem */
export const toneOf = ({ recovering, severity }) => (recovering ? 'good' : severity === 'critical' ? 'bad' : 'warning');

/** @param {Api['Alert'][]} problems */
export function problemList(problems) {
  const items = problems.map((problem) => {
    const tone = toneOf(problem);
    const [kind = '', name = ''] = problem.resource?.split('/') ?? [];
    const isNotice = problem.severity === 'notice';
    const own = problem.revision && !isNotice && resourceHref(kind, name);
    const [label, target] = remedy(problem);
    const cause = isNotice ? problem.detail.replace(/ ?If this is intended.*/, '') : problem.detail;
    const detail = /^$|^\d|^\S*[.:]\S/.test(cause) ? cause : sentence(cause);
    const revision = problem.dismissal ?? problem.revision;
    const dismiss = () => perform(() => call('dismissals', { method: 'POST', json: { revision } }));
    return h(
      'li.problem',
      { key: `${problem.name} ${problem.resource ?? problem.revision ?? problem.nodes} ${problem.dismissal ? problem.detail : ''}` },
      h('span.tile', { class: tone, role: 'img', 'aria-label': problem.recovering ? 'recovering' : problem.severity }, icon(tone)),
      h('p.grow', h('strong', problem.text), ' ', h('span.muted', detail)),
      h('span.small', problem.since && `since ${moment(problem.since)}`),
      own && own !== location.hash && h('a.action', { href: own }, 'Show errors'),
      isNotice && Boolean(revision) && mayWrite() && h('button.action', { type: 'button', onclick: dismiss }, 'It is intended'),
      target !== location.hash && h('a.action', { href: target }, label),
    );
  });
  return h('ul.rows', items);
}

/**
 * Returns the current problems of a resource.
 * @param {string} kind
 * @param {string} name
 */
export const problemsOf = (kind, name) => status().data?.problems.filter((problem) => problem.resource === `${kind}/${name}`) ?? [];

/**
 * Returns one problem for each cause.
 * @param {Api['Finding'][]} findings
 * @returns {Api['Alert'][]}
 */
export function byCause(findings) {
  return findings.flatMap(({ alert, level, detail, related, dismissal, ...rest }) =>
    alert ? [{ ...rest, name: alert, severity: level, detail: [detail, ...related].join(' '), ...(dismissal ? { dismissal } : {}) }] : [],
  );
}
