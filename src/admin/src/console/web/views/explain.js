// Explains how the gateway would handle a request.

import { call } from '../core/api.js';
import { latestRevision } from '../core/calls.js';
import { h, withFields } from '../core/dom.js';
import { command, listed, sentence } from '../core/format.js';
import { href, place, setParameters } from '../core/place.js';
import { query, redraw } from '../core/store.js';
import { button, card, copyButton, pageHeader } from '../parts/basics.js';
import { mark } from '../parts/icons.js';
import { resourceLink } from '../parts/kinds.js';
import { empty, loaded } from '../parts/states.js';

/** @import { Api } from '../core/api.js' */
/** @import { Child } from '../core/dom.js' */
/** @import { Tone } from '../parts/icons.js' */

const METHODS = ['GET', 'POST', 'PUT', 'PATCH', 'DELETE', 'HEAD', 'OPTIONS'];

/** The headers as typed, or null if none were. They stay out of the URL, because they can be credentials. @type {string | null} */
let typedHeaders = null;
addEventListener('hashchange', () => (typedHeaders = null));
/** The URL as typed. For the same reason, the page's own URL lacks its query and user. */
let typedUrl = '';

const withoutSecrets = (/** @type {string} */ url) => url.replace(/[?#].*/s, '').replace(/^(\w+:\/\/)?[^/]*@/, '$1');

/** @param {string} url */
export function explainUrl(url) {
  typedUrl = url;
  location.hash = href(['explain'], { url: withoutSecrets(url) });
  redraw();
}

/** @type {(tone: Tone, title: Child, detail?: Child) => Child} */
const step = (tone, title, detail) => h('li.step', mark(tone), h('div.grow', h('p', title), detail && h('p.small', detail)));

/**
 * @param {Api['Candidate']} candidate
 * @param {string} [ownRoute]
 */
const ruleOf = ({ kind, route, rule, ruleName }, ownRoute) => ['Rule ', h('strong', ruleName ?? rule), ' of ', route === ownRoute ? 'this route' : resourceLink(kind, route)];

/** @param {Api['PolicyStep']} check */
function policyStep({ policy, managedBy, section, verdict }) {
  const tone = verdict.startsWith('refuses') ? 'bad' : verdict.startsWith('passes') ? 'good' : 'neutral';
  const effect = { bad: ' refuses it', good: ' lets it pass', neutral: '' }[tone];
  return step(tone, ['Policy ', resourceLink('Policy', policy), effect], `${section ?? 'The policy'} ${verdict}${managedBy ? ` (${managedBy})` : ''}`);
}

/** @param {Api['Backend'][]} backends */
function backendStep(backends) {
  const states = backends.map(({ service, exists, endpoints, files, weight, backendPolicy, host, path }) => {
    if (files) return { isWhole: true, text: `${service} serves the ${files}` };
    const healthy = endpoints?.filter((endpoint) => endpoint.healthy).length;
    const health = !exists ? 'does not exist' : endpoints ? `has ${healthy} of ${endpoints.length} endpoints` : 'exists';
    return { isWhole: exists && healthy !== 0 && healthy === endpoints?.length, text: `${service} ${backends.length > 1 ? `(weight ${weight}) ` : ''}${health}${backendPolicy ? ` and the settings of ${backendPolicy}` : ''}${path ? `, and gets ${host ?? ''}${path}` : ''}` };
  });
  const names = backends.map(({ service }, index) => [index > 0 && ' or ', resourceLink('Service', service)]);
  return step(states.every((state) => state.isWhole) ? 'good' : 'warning', ['It goes to ', names], `${listed(states.map((state) => state.text))}.`);
}

/**
 * @param {Api['Explanation']} explanation
 * @param {string} [ownRoute]
 */
function steps({ request, outcome, candidates, unmatched, refused, redirect, tls, policies, backends, preflight, stream }, ownRoute) {
  const skipped = candidates.flatMap((candidate) => {
    const reason = candidate.passedOver;
    const effect = reason?.condition === 'precedence' ? ' matches too, and loses' : ' does not match';
    return reason ? step('neutral', [ruleOf(candidate, ownRoute), effect], sentence(reason.detail)) : [];
  });
  return h(
    'ul.rows',
    tls && !tls.certificate && step('bad', 'The TLS handshake fails', `There is no certificate for ${request.host}.`),
    refused && step('bad', `The gateway responds with ${refused.status}`, sentence(refused.detail)),
    unmatched && step('bad', stream ? 'The connection is closed' : ['It gets ', h('strong', '404'), ', because no rule matches'], sentence(unmatched)),
    outcome && step(outcome.unservable ? 'bad' : 'good', [ruleOf(outcome, ownRoute), ' handles it'], outcome.unservable ?? `${outcome.path || outcome.host} on listener ${request.listener}${outcome.managedBy ? `, from ${outcome.managedBy}` : ''}.`),
    preflight && step('good', 'The gateway responds to this CORS preflight itself'),
    policies.map(policyStep),
    redirect ? step('good', `It is redirected with ${redirect.status}`, redirect.location) : backends.length > 0 && !policies.some(({ verdict }) => verdict.startsWith('refuses')) && backendStep(backends),
    skipped,
  );
}

/**
 * Shows a form for a request, and its explanation.
 * @param {{ url?: string, method?: string, headers?: string }} example The request unless the URL has another.
 * @param {string} [ownRoute]
 */
export function explainCard(example, ownRoute) {
  const { url: shared, method = example.method ?? 'GET', listener, peer, client, revision } = place().parameters;
  const url = shared === withoutSecrets(typedUrl) ? typedUrl : (shared ?? example.url ?? '');
  const headerText = typedHeaders ?? example.headers;
  const forwarded = client ? [`X-Forwarded-For: ${client}`, `X-Forwarded-Proto: ${url.startsWith('https:') ? 'https' : 'http'}`] : [];
  const lines = [...forwarded, ...(headerText ?? '').split('\n').filter((line) => line.trim())];
  const headers = Object.fromEntries(lines.map((line) => line.split(/:(.*)/, 2).map((part) => part.trim())).map(([name, value = '']) => [name, value]));
  // A browser does not send the fragment.
  const json = { method, url: (url.includes('://') ? url : `http://${url}`).replace(/#.*/s, ''), headers, listener, sourceAddress: peer, revision: revision ? Number(revision) : undefined };
  /** @type {() => Promise<Api['Explanation']>} */
  const load = () => call('explain', { method: 'POST', json });
  const result = url ? query(`explain ${JSON.stringify(json)}`, load, { version: latestRevision() }) : null;
  const onsubmit = withFields((fields) => {
    typedHeaders = fields.headers ?? null;
    typedUrl = fields.url ?? '';
    const arrival = withoutSecrets(typedUrl) === shared ? {} : { listener: null, peer: null, client: null, revision: null };
    setParameters({ url: withoutSecrets(typedUrl), method: fields.method, ...arrival });
  });
  function addHeader() {
    typedHeaders = '';
    redraw();
  }
  const form = h(
    'form.stack.padded',
    { onsubmit },
    h(
      'div.row',
      h('select.code', { key: method, name: 'method', 'aria-label': 'Method' }, [...new Set([method, ...METHODS])].map((name) => h('option', name))),
      h('input.code.grow', { name: 'url', 'aria-label': 'URL', value: url, placeholder: 'shop.example.com/orders', required: true, spellcheck: 'false' }),
      button('Explain', { type: 'submit' }),
    ),
    headerText !== undefined && h('textarea.code', { name: 'headers', 'aria-label': 'Headers', rows: 2, placeholder: 'Name: value', value: headerText, spellcheck: 'false' }),
    h('div.row.spread', headerText === undefined ? h('button.action', { type: 'button', onclick: addHeader }, 'Add a header') : h('span'), result?.data && h('span.small', `at revision ${result.data.revision}`)),
  );
  const flags = Object.entries({ '--listener': listener, '--source-address': peer, '--revision': revision }).flatMap(([flag, value]) => (value ? [flag, value] : []));
  const toLive = revision && h('button.action', { type: 'button', onclick: () => setParameters({ revision: null }) }, 'Use the live revision');
  const origin = peer && h('p.card-note', `From ${client ?? peer}. Its query and headers are not kept, so add any credential. `, toLive);
  const copy = !ownRoute && url && h('div.card-footer', copyButton('Copy as command', () => command(['explain', json.url, '-X', method, ...flags, ...lines.flatMap((line) => ['-H', line])])));
  const body = result ? loaded(result, (explanation) => steps(explanation, ownRoute)) : empty('route', 'Enter a URL to see which rule handles it');
  return card({ title: 'Explain a request', aside: 'Nothing is sent to a backend' }, form, origin, body, copy);
}

export const explainView = () => [pageHeader('Explain'), explainCard({})];
