// Icons, as strokes on a grid of 16 by 16.

import { h } from '../core/dom.js';

const RING = 'M8 1.75a6.25 6.25 0 1 0 0 12.5a6.25 6.25 0 1 0 0-12.5';

const STROKES = {
  overview: 'M2.5 2.5h4.5v6h-4.5zM9.5 2.5h4v3h-4zM9.5 8h4v5.5h-4zM2.5 11h4.5v2.5h-4.5z',
  pulse: 'M1.5 8.5h3l2-5.5l3 10l2-4.5h3',
  history: 'M2.2 8a5.8 5.8 0 1 0 1.9-4.3L2.2 5.5M2.2 2.5v3h3M8 5v3.2l2.2 1.3',
  route: 'M1.5 8h4.5c2 0 2-4 4.5-4h3M6 8c2 0 2 4 4.5 4h3M11.5 2l2 2l-2 2M11.5 10l2 2l-2 2',
  exchange: 'M2.5 5h11M11 2.5l2.5 2.5l-2.5 2.5M13.5 11h-11M5 8.5l-2.5 2.5l2.5 2.5',
  server: 'M2.5 2.5h11v4.5h-11zM2.5 9h11v4.5h-11zM5 4.75h.01M5 11.25h.01',
  shield: 'M8 1.8l5 1.9v4c0 3-2 5.2-5 6.5c-3-1.3-5-3.5-5-6.5v-4z',
  person: 'M8 2.2a2.6 2.6 0 1 0 0 5.2a2.6 2.6 0 1 0 0-5.2M3 13.8c.3-2.6 2.3-4 5-4s4.7 1.4 5 4',
  lock: 'M3.5 7h9v6.5h-9zM5.5 7v-2a2.5 2.5 0 0 1 5 0v2',
  compass: `${RING}M10.5 5.5l-1.4 3.6l-3.6 1.4l1.4-3.6z`,
  seal: 'M8 1.8a4 4 0 1 0 0 8a4 4 0 1 0 0-8M5.7 9.3l-.7 4.9l3-1.5l3 1.5l-.7-4.9',
  file: 'M3.5 2h5.5l3.5 3.5v8.5h-9zM9 2v3.5h3.5',
  nodes: 'M8 2a1.6 1.6 0 1 0 .01 0M3.4 10.4a1.6 1.6 0 1 0 .01 0M12.6 10.4a1.6 1.6 0 1 0 .01 0M7.2 5.1l-3 5.4M8.8 5.1l3 5.4M5.1 12h5.8',
  key: 'M5.2 7.8a3 3 0 1 0 .01 0M7.4 8.6l6.1-6.1M11.2 4.8l2 2',
  list: 'M6 4h8M6 8h8M6 12h8M2.5 4h.01M2.5 8h.01M2.5 12h.01',
  search: 'M7 2.2a4.8 4.8 0 1 0 .01 0M10.6 10.6l3.4 3.4',
  good: `${RING}M5.4 8.2l1.8 1.8l3.4-3.7`,
  warning: 'M8 2.2l6.4 11.3h-12.8zM8 6.5v3M8 11.5h.01',
  bad: 'M5.4 1.8h5.2l3.6 3.6v5.2l-3.6 3.6h-5.2l-3.6-3.6v-5.2zM8 4.8v3.7M8 11h.01',
  neutral: `${RING}M5.5 8h5`,
  check: 'M3 8.5l3.3 3.3l6.7-7.3',
  copy: 'M5.5 5.5h8v8h-8zM10.5 3.2v-.7h-8v8h.7',
  edit: 'M2.5 13.5l.7-3.2l7.8-7.8l2.5 2.5l-7.8 7.8z',
  undo: 'M5.5 3l-3 3l3 3M2.5 6h7a3.7 3.7 0 0 1 0 7.4h-2.5',
  plus: 'M8 3v10M3 8h10',
  pause: 'M5.5 3v10M10.5 3v10',
  play: 'M4.5 2.8l8.5 5.2l-8.5 5.2z',
  menu: 'M2.5 4h11M2.5 8h11M2.5 12h11',
  close: 'M4 4l8 8M12 4l-8 8',
  theme: `${RING}M8 1.75v12.5M8 5l4-1.5M8 8l6-2M8 11l6-2`,
  leave: 'M6.5 2.5h-4v11h4M6.5 8h7M11 5.5l2.5 2.5l-2.5 2.5',
};

/** @typedef {keyof typeof STROKES} Icon */
/** @typedef {'good' | 'warning' | 'bad' | 'neutral'} Tone */

/** @param {Icon} name */
export const icon = (name) => h('svg.icon', { viewBox: '0 0 16 16', 'aria-hidden': 'true' }, h('path', { d: STROKES[name] }));

/**
 * Shows a state by shape and colour.
 * @param {Tone} tone
 * @param {string} [label] The state's name, unless the text next to the icon says it.
 */
export const mark = (tone, label) => h('span.mark', { class: tone, role: label && 'img', 'aria-label': label }, icon(tone));
