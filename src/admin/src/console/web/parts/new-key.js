// Generates API keys in the browser, because the cluster stores only their hashes.

import { h } from '../core/dom.js';
import { copyButton } from './basics.js';
import { banner } from './states.js';

/** Returns 192 random bits, with the prefix by which tools recognise a key. */
export const newKey = () => `rg_${[...crypto.getRandomValues(new Uint8Array(24))].map((byte) => byte.toString(16).padStart(2, '0')).join('')}`;

/** @param {string} key */
export const shownKey = (key) => [banner('warning', 'Copy the key now. It is shown only once.'), h('div.row.wrap', h('pre.command.new-key', key), copyButton('Copy key', () => key))];
