// The state of listeners on each node.

import { poll } from '../core/calls.js';
import { h } from '../core/dom.js';
import { listed } from '../core/format.js';
import { card, table } from './basics.js';
import { mark } from './icons.js';

/** @import { Api } from '../core/api.js' */
/** @import { Column } from './basics.js' */

const COLUMNS_MAX = 12;

/**
 * @param {Api['NodePorts']} node
 * @param {Api['SearchHit']} listener
 */
function stateCell(node, { name, revision }) {
  const failure = node.failures.find((it) => it.listener === name);
  if (!node.opensResources) return h('span.row', { title: 'The node has no listener_resources.' }, mark('neutral'), 'NotAllowed');
  if ((node.revision ?? 0) < revision) return h('span.row', mark('neutral'), 'Pending');
  if (failure) return h('span.row', { title: failure.reason }, mark('bad'), failure.state);
  return h('span.row', node.truncated ? [mark('neutral'), 'Unknown'] : [mark('good'), 'Programmed']);
}

/**
 * Returns one column for each node. In a large cluster, the nodes with failures come first.
 * @returns {Column<Api['SearchHit']>[]}
 */
export function portColumns() {
  /** @type {Api['NodePorts'][]} */
  const nodes = poll('ports').data?.nodes ?? [];
  const shown = nodes.length > COLUMNS_MAX ? [...nodes].sort((one, other) => other.failures.length - one.failures.length) : nodes;
  return shown.slice(0, COLUMNS_MAX).map((node) => ({ heading: `Node ${node.id}`, cell: (hit) => stateCell(node, hit) }));
}

/** Lists the listeners in the nodes' own files. Equal ones share a row. */
export function fileListeners() {
  /** @type {Api['NodePorts'][]} */
  const nodes = poll('ports').data?.nodes ?? [];
  const all = nodes.flatMap((node) => node.fileListeners.map((listener) => ({ ...listener, node: String(node.id) })));
  const groups = [...Map.groupBy(all, ({ name, protocol, address, hostname }) => [name, protocol, address, hostname].join(' '))];
  const rows = groups.flatMap(([key, group]) => group.slice(0, 1).map((first) => ({ ...first, key, nodes: listed(group.map(({ node }) => node)) })));
  const list = table("Listeners in the nodes' files", rows, (row) => row.key, [
    { heading: 'Name', cell: (row) => row.name },
    { heading: 'Protocol', class: 'code muted', cell: (row) => row.protocol },
    { heading: 'Address', class: 'code muted', cell: (row) => row.address },
    { heading: 'Hostname', class: 'code muted wide', cell: (row) => row.hostname ?? '–' },
    { heading: 'Nodes', cell: (row) => row.nodes },
  ]);
  return rows.length > 0 && card({ title: "In the nodes' files", aside: 'Change these in the file, and send SIGHUP' }, list);
}
