// The URL fragment, which has all view state: `#/routes/orders/history?range=1h`.

import { pathOf } from './api.js';
import { redraw } from './store.js';

/** @import { Parameters } from './api.js' */

/** @param {string} segment */
function decode(segment) {
  try {
    return decodeURIComponent(segment);
  } catch {
    return segment;
  }
}

export function place() {
  const [, path = '', query = ''] = /^#?\/?([^?]*)\??(.*)$/s.exec(location.hash) ?? [];
  // A segment of dots would change the meaning of an API path.
  const parts = path.split('/').map(decode).filter((part) => !/^\.*$/.test(part));
  return { parts, parameters: Object.fromEntries(new URLSearchParams(query)) };
}

/**
 * @param {(string | number)[]} parts
 * @param {Parameters} [parameters]
 */
export const href = (parts, parameters) => `#/${pathOf(parts, parameters)}`;

/**
 * Changes parameters of the current view, without adding to the browser's history.
 * @param {Parameters} changes
 */
export function setParameters(changes) {
  const { parts, parameters } = place();
  history.replaceState(null, '', href(parts, { ...parameters, ...changes }));
  redraw();
}
