// Finds the description of a field in the node's OpenAPI document.

import { call } from './api.js';
import { query } from './store.js';

/** @typedef {{ description?: string, type?: string | string[], enum?: string[], items?: Schema, properties?: Record<string, Schema>, additionalProperties?: Schema | boolean }} Schema */

/**
 * Returns the deepest known field of a path in a spec.
 * @param {string} kind
 * @param {string[]} names
 */
export function fieldOf(kind, names) {
  /** @type {() => Promise<{ components: { schemas: Record<string, Schema> } }>} */
  const load = () => call('../openapi.json');
  let schema = query('openapi', load).data?.components.schemas[`${kind}Spec`];
  let title = 'spec';
  for (const name of names) {
    const { items, properties = {}, additionalProperties: other } = schema ?? {};
    const child = items ?? (Object.hasOwn(properties, name) ? properties[name] : typeof other === 'object' && other);
    if (!child) break;
    schema = { description: schema?.description, ...child };
    title += items ? '' : `.${name}`;
  }
  return { schema, title };
}
