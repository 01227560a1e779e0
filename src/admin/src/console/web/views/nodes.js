// The members, with the revision that each one serves and its load.

import { poll, status } from '../core/calls.js';
import { h } from '../core/dom.js';
import { ago, count, counted, duration, period, rate, size } from '../core/format.js';
import { href } from '../core/place.js';
import { badge, card, errorShare, facts, pageHeader, table } from '../parts/basics.js';
import { icon, mark } from '../parts/icons.js';
import { problemList } from '../parts/problems.js';
import { loaded, partial } from '../parts/states.js';
import { invitationCard } from './invitation.js';

/** @import { Api } from '../core/api.js' */

const FIRST_EPHEMERAL_ID = 2 ** 32;
const LOW_DISK_SHARE = 0.1;

/**
 * @param {Api['NodeStatus']} node
 * @param {Api['Status']} status
 */
export function nodeMark(node, status) {
  if (!node.reachable || node.diverged) return mark('bad', node.reachable ? 'diverged' : 'unreachable');
  return Number(node.published) >= status.revision ? mark('good', 'up to date') : mark('warning', 'behind');
}

/**
 * @param {Api['NodeStatus']} node
 * @param {Api['Status']} status
 */
export function nodeRole(node, status) {
  if (!node.reachable) return badge('bad', 'unreachable');
  if (status.spares?.includes(node.id)) return badge('neutral', 'spare');
  return node.id === status.leader ? badge('accent', 'leader') : badge('neutral', node.id >= FIRST_EPHEMERAL_ID && node.id < 2 * FIRST_EPHEMERAL_ID ? 'ephemeral' : node.role);
}

/** @param {Api['Status']} status */
export function quorumBadge({ nodes, leader, failuresTolerated }) {
  if (leader === null) return badge('bad', icon('bad'), 'No quorum');
  const voters = nodes.filter((node) => node.role === 'voter');
  const spare = failuresTolerated ?? 0;
  if (voters.length === 1) return badge('neutral', 'Single voter');
  return spare > 0 ? badge('good', icon('check'), `Quorum, ${counted(spare, 'voter')} may fail`) : badge('warning', icon('warning'), 'Quorum, no voter may fail');
}

/** @param {Api['Status']} status */
const members = (status) => [
  partial(status.missing),
  table('Members', status.nodes, (node) => node.id, [
    { heading: 'Node', cell: (node) => h('span.row', nodeMark(node, status), h('a.name', { href: href([], { node: node.id }) }, `Node ${node.id}`)) },
    { heading: 'Role', cell: (node) => nodeRole(node, status) },
    { heading: 'Revision', class: 'number', cell: (node) => node.published ?? '–' },
    { heading: 'Digest', class: 'code muted wide', cell: (node) => node.digest?.slice(0, 8) },
    { heading: 'Lag', class: 'number wide', cell: (node) => count(node.lagEntries) },
    { heading: 'Admin address', class: 'code muted wide', cell: (node) => node.adminAddress },
    { heading: 'Peer address', class: 'code muted wide', cell: (node) => node.peerAddress },
    { heading: 'Backup', class: 'muted', cell: (node) => (node.lastBackup ? ago(node.lastBackup) : '–') },
    { heading: 'Version', class: 'muted wide', cell: (node) => node.version },
  ]),
];

/** @param {Api['NodeStatus']} node */
function diskCell({ process }) {
  const { diskFreeBytes: free, diskBytes: total } = process ?? {};
  if (typeof free !== 'number' || !total) return '–';
  const text = `${size(free)} of ${size(total)}`;
  return free < LOW_DISK_SHARE * total ? badge('warning', text) : text;
}

/** @param {Api['Status']} status */
const load = ({ nodes }) =>
  table('Load', nodes, (node) => node.id, [
    { heading: 'Node', class: 'name', cell: (node) => `Node ${node.id}` },
    { heading: 'CPU', class: 'number', cell: ({ process }) => (process ? `${count(100 * process.cpu)}%` : '–') },
    { heading: 'Memory', class: 'number', cell: ({ process }) => size(process?.memoryBytes) },
    { heading: 'Free disk', class: 'number', cell: diskCell },
    { heading: 'Uptime', class: 'number', cell: ({ process }) => (process ? period(process.uptime) : '–') },
    { heading: 'Requests/s', class: 'number', cell: ({ traffic }) => (traffic ? rate(traffic.rate) : '–') },
    { heading: '5xx', class: 'number', cell: ({ traffic }) => (traffic ? errorShare(traffic.errorShare) : '–') },
    { heading: 'p99', class: 'number', cell: ({ traffic }) => duration(traffic?.p99) },
  ]);

/** @param {Api['ClusterStatus']} cluster */
const details = (cluster) =>
  facts([
    ['Name', cluster.clusterName],
    ['ID', h('code', cluster.clusterId ?? 'none yet')],
    ['Voters', status().data?.voterGoal ? `automatic, with a goal of ${status().data?.voterGoal}` : 'manual'],
    ['Feature level', cluster.featureLevel],
    ['Raft term', count(cluster.term)],
    ['Applied entries', `${count(cluster.appliedIndex)} of ${count(cluster.committedIndex)}`],
    ['Voters in transition', cluster.jointVoters?.map((voters) => voters.join(', ')).join(' → ')],
  ]);

export function nodesView() {
  const { data } = status();
  const problems = data?.problems.filter((problem) => !problem.resource) ?? [];
  return [
    pageHeader('Nodes', { subtitle: data && `As node ${data.nodeId} sees them.` }),
    problems.length > 0 && card({ title: 'Needs attention' }, problemList(problems)),
    card({ title: 'Members', aside: data && quorumBadge(data) }, loaded(status(), members)),
    card({ title: 'Load', aside: 'A CPU of 100% is one core' }, loaded(status(), load)),
    card({ title: 'Cluster' }, loaded(poll('cluster'), details)),
    invitationCard(),
  ];
}
