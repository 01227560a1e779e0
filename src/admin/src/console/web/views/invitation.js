// The card that creates an invitation for a new node.

import { asApiError, call } from '../core/api.js';
import { whoami } from '../core/calls.js';
import { h } from '../core/dom.js';
import { sentence } from '../core/format.js';
import { redraw } from '../core/store.js';
import { button, card, copyButton } from '../parts/basics.js';
import { banner } from '../parts/states.js';

/** @import { Api } from '../core/api.js' */

/** @type {{ client?: string, command?: string, failure?: string }} */
let outcome = {};

async function invite() {
  const client = whoami().data?.credential;
  try {
    /** @type {Api['Invitation']} */
    const { text } = await call('cluster/invitations', { method: 'POST', json: {} });
    outcome = { client, command: `raftgate cluster join ${text} --service` };
  } catch (error) {
    outcome = { client, failure: sentence(asApiError(error).message) };
  }
  redraw();
}

export function invitationCard() {
  const client = whoami().data;
  if (client?.role !== 'admin') return null;
  if (outcome.client !== client.credential) outcome = {};
  const { command, failure } = outcome;
  return card(
    { title: 'Add a node', aside: button('Create invitation', { onclick: invite }) },
    h(
      'div.stack.padded',
      failure && banner('bad', failure),
      h('p.muted', 'An invitation works once, within an hour. Keep it secret, and run its command on the new machine.'),
      command && h('div.row.wrap', h('pre.command.new-key', command), copyButton('Copy command', () => command)),
    ),
  );
}
