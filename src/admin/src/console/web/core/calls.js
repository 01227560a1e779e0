// The queries that several views share. They read the node's own data, so that they work without a quorum.

import { call, pathOf, send } from './api.js';
import { query } from './store.js';

/** @import { Api, Parameters } from './api.js' */
/** @import { Result } from './store.js' */

/** @typedef {Api['KindDescription']} Kind */
/** @typedef {Api['RevisionWithChangedNames']} Revision */

export const LOCAL = { consistency: 'local' };

/**
 * Reads a path every two seconds.
 * @param {string} path
 * @returns {Result<any>}
 */
export const poll = (path) => query(path, () => call(path), { polls: true });

/**
 * Reads a path again after each new revision.
 * @param {string} path
 * @returns {Result<any>}
 */
export const follow = (path) => query(path, () => call(path), { version: latestRevision() });

/** @returns {Result<Api['Identity']>} */
export const whoami = () => query('whoami', () => call('whoami'));

/** @returns {Result<Api['Kinds']>} */
export const kinds = () => query('kinds', () => call('kinds'));

/** @returns {Result<Api['Status']>} */
export const status = () => poll('status');

export const latestRevision = () => status().data?.revision ?? 0;

/**
 * @param {Parameters} filter
 * @returns {Result<Api['Traffic']>}
 */
export const traffic = (filter) => poll(pathOf(['traffic'], filter));

/**
 * @param {Parameters} filter
 * @returns {Result<Api['RecentErrors']>}
 */
export const recentErrors = (filter) => poll(pathOf(['errors'], filter));

/**
 * @param {Parameters} filter
 * @returns {Result<{ items: Revision[], continue?: string }>}
 */
export const revisions = (filter) => follow(pathOf(['revisions'], { ...filter, ...LOCAL }));

/**
 * Reads a resource as YAML, with its `ETag`.
 * @param {Kind} kind
 * @param {string} name
 */
export function documentOf(kind, name) {
  const path = pathOf([kind.plural, name], LOCAL);
  const load = async () => {
    const response = await send(path, { headers: { accept: 'application/yaml' } });
    // A compressing proxy may mark the tag as weak.
    return { text: await response.text(), revision: Number(response.headers.get('etag')?.match(/\d+/)) };
  };
  return query(`yaml ${path}`, load, { version: latestRevision() });
}

/** @param {string} name */
export const kindNamed = (name) => kinds().data?.items.find((kind) => kind.name === name);

/**
 * Returns true if the client's role may write, and its scope includes `kind`.
 * @param {Kind} [kind]
 */
export function mayWrite(kind) {
  const client = whoami().data;
  return ['editor', 'admin'].includes(client?.role ?? '') && (!client?.scope || (kind?.delegable ?? true));
}
