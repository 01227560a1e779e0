// A form for the common route. It writes the route and all that it needs in one transaction.

import { call, pathOf } from '../core/api.js';
import { LOCAL, follow, kindNamed, latestRevision, mayWrite, whoami } from '../core/calls.js';
import { h, withFields, withText } from '../core/dom.js';
import { href } from '../core/place.js';
import { toYaml } from '../core/outline.js';
import { query, redraw } from '../core/store.js';
import { button, card, copyButton, field, pageHeader } from '../parts/basics.js';
import { newKey, shownKey } from '../parts/new-key.js';
import { DRY_RUN, impactOf } from '../parts/impact.js';
import { isWriting, perform, reportWrite } from '../parts/notices.js';
import { banner, consent, empty, findings, hasPassed, verdict } from '../parts/states.js';
import { tryControl } from '../parts/try.js';

/** @import { Api } from '../core/api.js' */
/** @import { Attributes } from '../core/dom.js' */
/** @import { Result } from '../core/store.js' */

/** @typedef {{ kind: string, name: string, spec: object }} Resource */

const TYPING_PAUSE_MS = 300;
/** Any other choice of HTTPS is the name of an issuer, which has no space. */
const OPTIONAL = ' optional';
const REQUIRED = ' required';

const blank = () => ({ name: '', host: '', path: '', prefix: 'kept', backend: '', https: OPTIONAL, access: 'open', issuer: '', clientId: '', clientSecret: '', key: newKey() });
/** @typedef {ReturnType<typeof blank>} Entries */

let entries = blank();
/** The entries after the last pause in typing. */
let checked = entries;
/** @type {number | undefined} */
let typingTimer;
/** @type {Entries | null} */
let created = null;
addEventListener('hashchange', () => (created = null));

/** @param {keyof Entries} name */
const entering = (name) =>
  withText((text) => {
    entries = { ...entries, [name]: text };
    clearTimeout(typingTimer);
    typingTimer = setTimeout(() => ((checked = entries), redraw()), TYPING_PAUSE_MS);
    redraw();
  });

/** @param {Entries} entries */
const pathIn = ({ path }) => path.trim().replace(/^\/?/, '/');

/** @param {Entries} entries */
function nameIn(entries) {
  const words = `${entries.host.replace('*.', '').split('.')[0]}${pathIn(entries)}`.toLowerCase().match(/[a-z0-9]+/g) ?? ['app'];
  const prefix = whoami().data?.scope?.prefixes?.[0] ?? '';
  return entries.name.trim() || (words.join('-').startsWith(prefix) ? '' : prefix) + words.join('-');
}

/** @returns {Api['PathListener'][]} */
const listeners = () => follow('ports').data?.listeners ?? [];

/**
 * Returns true if a service with this name exists, or the client's scope allows one.
 * @param {string} name
 */
function isService(name) {
  /** @type {Result<Api['SearchHitList']>} */
  const found = follow(pathOf(['search'], { kind: 'Service', q: name, ...LOCAL }));
  return Boolean(found.data?.items.some((hit) => hit.name === name) || whoami().data?.scope?.use?.includes(`Service/${name}`));
}

/**
 * Returns the resources for the entries.
 * @param {Entries} entries
 * @returns {Resource[]}
 */
function resourcesOf(entries) {
  const { https, access, key } = entries;
  const [name, host, path] = [nameIn(entries), entries.host.trim(), { value: pathIn(entries) }];
  const backend = entries.backend.trim().replace(/^http:\/\/([^/]*)\/?$/, '$1');
  const isAddress = !isService(backend);
  const port = listeners().find((listener) => listener.tls)?.port;
  const redirect = {
    name: 'to-https',
    matches: [{ path, headers: [{ name: 'X-Forwarded-Proto', value: 'http' }] }],
    filters: [{ type: 'RequestRedirect', requestRedirect: { scheme: 'https', port: port === 443 ? undefined : port, statusCode: 308 } }],
  };
  const filters = entries.prefix === 'kept' ? undefined : [{ type: 'URLRewrite', urlRewrite: { path: { type: 'ReplacePrefixMatch', replacePrefixMatch: '/' } } }];
  const rules = [{ matches: [{ path }], filters, backendRefs: [{ name: isAddress ? name : backend }] }, ...(https === OPTIONAL ? [] : [redirect])];
  const oidc = { issuer: entries.issuer.trim(), clientId: entries.clientId.trim(), clientSecret: entries.clientSecret || undefined };
  /** @type {[unknown, string, object][]} */
  const all = [
    [true, 'Route', { hostnames: host ? [host] : undefined, policies: access === 'open' ? undefined : [name], rules }],
    [isAddress, 'Service', { endpoints: [{ address: /:\d+$|\//.test(backend) ? backend : `${backend}:80` }] }],
    [access === 'key', 'Policy', { authentication: { apiKey: {} }, access: { allow: [{ groups: [name] }] } }],
    [access === 'key', 'Consumer', { groups: [name], apiKeys: [{ name: 'key-1', key }] }],
    [access === 'login', 'Policy', { authentication: { oidc } }],
    [https !== OPTIONAL && https !== REQUIRED, 'Certificate', { acme: { issuer: https, hosts: [host] } }],
  ];
  return all.filter(([isNeeded]) => isNeeded).map(([, kind, spec]) => ({ kind, name, spec }));
}

/**
 * Creates the resources, unless one of them exists.
 * @param {Resource[]} resources
 * @param {import('../core/api.js').Parameters} parameters
 * @returns {Promise<Api['WriteResult']>}
 */
function create(resources, parameters) {
  const json = { preconditions: resources.map(({ kind, name }) => ({ kind, name, revision: 0 })), operations: resources.map((resource) => ({ op: 'put', ...resource })) };
  return call(pathOf(['transactions'], parameters), { method: 'POST', json, message: `Add route ${resources[0]?.name}` });
}

/**
 * @param {string} label
 * @param {keyof Entries} name
 * @param {Attributes} attributes
 */
const entry = (label, name, attributes) => field(label, { name, value: entries[name], oninput: entering(name), ...attributes });

/**
 * @param {string} label
 * @param {keyof Entries} name
 * @param {(string[] | false)[]} options The values and their labels.
 */
const choice = (label, name, options) =>
  h('label.field', { key: label }, h('span', label), h('select', { name, value: entries[name], onchange: entering(name) }, options.map((it) => it && h('option', { value: it[0] }, it[1]))));

function fields() {
  /** @type {Result<Api['SearchHitList']>} */
  const issuers = follow(pathOf(['search'], { kind: 'ACMEIssuer', ...LOCAL }));
  const certificates = issuers.data?.items.map(({ name }) => [name, `Required, with a new certificate from ${name}`]) ?? [];
  const lacksListener = entries.https !== OPTIONAL && !listeners().some((listener) => listener.tls);
  return h(
    'div.stack.padded',
    entry('Host; empty for all', 'host', { placeholder: 'shop.example.com' }),
    entry('Path prefix', 'path', { placeholder: '/' }),
    h('label.row', h('input', { type: 'checkbox', name: 'prefix', checked: entries.prefix !== 'kept', value: entries.prefix === 'kept' ? 'stripped' : 'kept', onchange: entering('prefix') }), 'Strip the prefix'),
    entry('Backend: an address, or the name of a service', 'backend', { placeholder: '10.0.0.7:8080', required: true }),
    choice('HTTPS', 'https', [[OPTIONAL, 'Optional'], [REQUIRED, 'Required: redirect HTTP'], ...certificates]),
    lacksListener && banner('warning', 'This node has no HTTPS listener. The route then works only behind a trusted proxy that ends TLS.'),
    choice('Callers', 'access', [['open', 'Anyone'], mayWrite(kindNamed('Consumer')) && ['key', 'With an API key'], !whoami().data?.scope && ['login', 'After a login with OpenID Connect']]),
    entries.access === 'login' && [
      entry('Issuer', 'issuer', { placeholder: 'https://login.example.com', required: true }),
      entry('Client ID', 'clientId', { required: true }),
      entry('Client secret', 'clientSecret', { type: 'password' }),
      h('p.small', 'Every user of the provider is allowed. The redirect URI is ', h('code', `https://${entries.host.trim() || 'HOST'}/.raftgate/callback`), '.'),
    ],
    entry('Name', 'name', { placeholder: nameIn({ ...entries, name: '' }) }),
  );
}

/** @param {Entries} entries */
function result(entries) {
  const isSecure = entries.https !== OPTIONAL;
  const port = listeners().find((listener) => listener.tls === isSecure)?.port ?? (isSecure ? 443 : 80);
  const host = entries.host.trim().replace('*', 'www') || location.hostname;
  const url = `${isSecure ? 'https' : 'http'}://${host}:${port}${encodeURI(pathIn(entries)).replaceAll("'", '%27')}`;
  const text = `curl -i '${url}' --connect-to '::${location.hostname}:'${entries.access === 'key' ? ` -H 'X-API-Key: ${entries.key}'` : ''}`;
  const actions = h('div.row.wrap', button('Show the route', { class: 'primary', href: href(['routes', nameIn(entries)]) }), copyButton('Copy command', () => text));
  return card({ title: `Route ${nameIn(entries)} is created` }, h('div.stack.padded', entries.access === 'key' && shownKey(entries.key), h('p.muted', 'This command calls it:'), h('pre.command', text), actions));
}

/**
 * Describes the errors of a dry run by the form's fields.
 * @param {Api['Problem']['errors'] & object} errors
 */
function fieldErrors(errors) {
  const labels = Object.entries({ hostnames: 'Host', hosts: 'Host', path: 'Path prefix', endpoints: 'Backend', issuer: 'Issuer', clientId: 'Client ID', name: 'Name', policies: 'Name' });
  const texts = errors.map(({ path, message }) => `${labels.find(([name]) => path.split('/').includes(name))?.[1] ?? path}: ${message}`);
  return [...new Set(texts)].map((text) => banner('bad', text));
}

export function newRouteView() {
  const header = pageHeader('New route', { actions: button('Write YAML instead', { href: href(['new', 'routes'], { yaml: 1 }) }) });
  if (created) return [header, result(created)];
  const resources = resourcesOf(checked);
  const isComplete = checked.backend.trim() && (checked.access !== 'login' || (checked.issuer && checked.clientId));
  const tried = isComplete ? query('new route', () => create(resources, DRY_RUN), { version: `${latestRevision()} ${JSON.stringify(resources)}` }) : null;
  const dryRun = tried && { ...tried, isCurrent: tried.isCurrent && checked === entries };
  const onsubmit = withFields(() =>
    perform(async () => {
      const written = checked;
      reportWrite(await create(resources, { wait: 'live', ...consent(dryRun?.data) }));
      created = written;
      entries = checked = blank();
    }),
  );
  const yaml = resourcesOf({ ...checked, key: 'KEY', clientSecret: checked.clientSecret && 'SECRET' }).map(toYaml).join('\n---\n');
  const taken = dryRun?.error?.status === 412 && banner('bad', `A resource named ${nameIn(checked)} already exists. Choose another name.`);
  const document = checked.backend.trim() ? h('pre.document', yaml) : empty('file', 'The resources appear as you type');
  // A key must not seem to guard requests that another route serves.
  const isHidden = dryRun?.data?.findings?.some(({ code }) => ['route-shadowed', 'route-covered', 'host-not-accepted'].includes(code));
  const hidden = isHidden && banner('bad', 'Another route already serves these requests. Edit that route, or choose another host or path.');
  const found = dryRun?.error?.errors.length ? fieldErrors(dryRun.error.errors) : dryRun && findings(dryRun);
  const disabled = !dryRun || !hasPassed(dryRun) || isHidden || isWriting();
  const submit = [tryControl(dryRun?.data, disabled, (parameters) => create(resources, parameters)), button('Create the route', { type: 'submit', icon: 'check', class: 'primary', disabled })];
  const form = h(
    'form.columns.editing',
    { onsubmit },
    card({ title: 'Route' }, fields()),
    card({ title: 'Resources', aside: 'Written in one revision' }, taken || [hidden, found, !dryRun?.error && impactOf(dryRun?.data)], document),
    h('div.action-bar.whole', dryRun ? verdict(dryRun) : h('span'), h('div.row.wrap', copyButton('Copy YAML', () => yaml), submit)),
  );
  return [header, form];
}
