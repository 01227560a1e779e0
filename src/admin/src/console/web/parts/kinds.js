// The names, icons and links of kinds. A kind that is not listed here works with defaults.

import { kindNamed } from '../core/calls.js';
import { h } from '../core/dom.js';
import { capitalized } from '../core/format.js';
import { href } from '../core/place.js';

/** @import { Icon } from './icons.js' */

/** @typedef {{ one: string, many: string, icon: Icon, example: string }} Looks */

/** The kinds in the order of the navigation. @type {Map<string, Looks>} */
const LOOKS = new Map([
  ['Route', { one: 'route', many: 'routes', icon: 'route', example: 'rules:\n- matches:\n  - path:\n      value: /example\n  backendRefs:\n  - name: example' }],
  ['GRPCRoute', { one: 'gRPC route', many: 'gRPC routes', icon: 'exchange', example: 'hostnames:\n- grpc.example.com\nrules:\n- backendRefs:\n  - name: example' }],
  ['TCPRoute', { one: 'TCP route', many: 'TCP routes', icon: 'exchange', example: 'listeners:\n- example\nrules:\n- backendRefs:\n  - name: example' }],
  ['TLSRoute', { one: 'TLS route', many: 'TLS routes', icon: 'exchange', example: 'hostnames:\n- db.example.com\nrules:\n- backendRefs:\n  - name: example' }],
  ['UDPRoute', { one: 'UDP route', many: 'UDP routes', icon: 'exchange', example: 'listeners:\n- example\nrules:\n- backendRefs:\n  - name: example' }],
  ['Listener', { one: 'listener', many: 'listeners', icon: 'nodes', example: 'port: 8080\nprotocol: HTTP' }],
  ['Service', { one: 'service', many: 'services', icon: 'server', example: 'endpoints:\n- address: 127.0.0.1:9001' }],
  ['Policy', { one: 'policy', many: 'policies', icon: 'shield', example: 'rateLimit:\n  requests: 100\n  per: 1m' }],
  ['Consumer', { one: 'consumer', many: 'consumers', icon: 'person', example: 'groups:\n- example' }],
  ['Certificate', { one: 'certificate', many: 'certificates', icon: 'lock', example: 'acme:\n  issuer: example\n  hosts:\n  - www.example.com' }],
  ['ACMEIssuer', { one: 'ACME issuer', many: 'ACME issuers', icon: 'seal', example: 'server: https://ca.example.com/directory\nagreeToTerms: false' }],
  ['Discovery', { one: 'registry', many: 'registries', icon: 'compass', example: 'type: Consul\naddresses:\n- http://127.0.0.1:8500' }],
]);

/**
 * @param {string} kind
 * @returns {Looks}
 */
export const looks = (kind) => LOOKS.get(kind) ?? { one: kind, many: kindNamed(kind)?.plural ?? kind, icon: 'file', example: '{}' };

/** @param {string} kind */
export const titleOf = (kind) => (kind === 'GRPCRoute' ? looks(kind).many : capitalized(looks(kind).many));

/** @param {string} kind */
export const rankOf = (kind) => (LOOKS.has(kind) ? [...LOOKS.keys()].indexOf(kind) : LOOKS.size);

/** @param {string} kind */
export const isRoute = (kind) => kindNamed(kind)?.route ?? false;

/** @param {string} kind */
export const hasTraffic = (kind) => kindNamed(kind)?.traffic ?? false;

/** @param {string} kind */
export const isStreamRoute = (kind) => ['TCPRoute', 'TLSRoute', 'UDPRoute'].includes(kind);

/**
 * Returns the parameters that select the requests of a resource, or null if its kind has none.
 * @param {string} kind
 * @param {string} name
 */
export const requestFilter = (kind, name) => (isRoute(kind) || isStreamRoute(kind) ? { route: name } : hasTraffic(kind) ? { service: name } : null);

/**
 * @param {string} kind
 * @param {string} name
 */
export const resourceHref = (kind, name) => href([kindNamed(kind)?.plural ?? kind, name]);

/**
 * Links to a resource, unless the name only stands for hidden or uncounted ones.
 * @param {string} kind
 * @param {string} name
 */
export const resourceLink = (kind, name) => (/^[a-z0-9]/.test(name) ? h('a.name', { href: resourceHref(kind, name) }, name) : h('span.name', name));
