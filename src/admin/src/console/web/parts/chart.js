// Draws traffic over time. The lines are SVG that stretches, and the labels are HTML that does not.

import { h } from '../core/dom.js';
import { clock, durationParts, percent, rate } from '../core/format.js';
import { href } from '../core/place.js';
import { redraw } from '../core/store.js';
import { FAILING_SHARE, originOf } from './basics.js';
import { partial } from './states.js';

/** @import { Api } from '../core/api.js' */
/** @import { Revision } from '../core/calls.js' */

/** @typedef {Api['TrafficSlot']} Slot */
/** A position in percent of the width, and a value, which is null in a gap. @typedef {{ x: number, value: number | null }} Point */
/** @typedef {{ color: string, value: (slot: Slot) => number | null }} Line */
/** @typedef {{ size: string, least: number, label: (value: number) => string, lines: Line[] }} Plot */

/** The length below which the incomplete latest slot is too noisy to draw. */
const SLOT_SECONDS_MIN = 3;
/** The distance between two labels of revisions, in percent of the width. */
const LABEL_DISTANCE_MIN = 7;
/** The seconds between two times on the axis, by the length of a slot. @type {Record<number, number>} */
const TICK_SECONDS = { 10: 60, 60: 600, 900: 14_400 };

const compact = new Intl.NumberFormat('en-US', { notation: 'compact', maximumSignificantDigits: 2 });

/** @type {Plot} */
const REQUESTS = { size: 'tall', least: 1, label: (value) => compact.format(value), lines: [{ color: 'requests', value: (slot) => slot.rate }] };
/** @type {Plot} */
const ERRORS = { size: 'short', least: 0.01, label: (value) => `${compact.format(value * 100)}%`, lines: [{ color: 'errors', value: (slot) => slot.errorShare }] };
/** @type {Plot} */
const DURATIONS = {
  size: 'medium',
  least: 0.002,
  label: (value) => (value >= 1 ? `${compact.format(value)} s` : `${compact.format(value * 1000)} ms`),
  lines: [{ color: 'p99', value: (slot) => slot.p99 }, { color: 'p50', value: (slot) => slot.p50 }],
};

/** The start of the slot under the pointer. @type {string | null} */
let pointedAt = null;

/**
 * Returns a round number that is at least `value`.
 * @param {number} value
 */
function ceiling(value) {
  const magnitude = 10 ** Math.floor(Math.log10(value));
  return ([1, 1.2, 1.6, 2, 3, 4, 5, 6, 8].find((step) => step * magnitude >= value) ?? 10) * magnitude;
}

/**
 * Draws a line with the area below it. A gap interrupts both.
 * @param {Point[]} points
 * @param {number} top The value at the upper edge.
 * @param {string} color
 */
function curve(points, top, color) {
  /** @type {{ x: number, y: number }[][]} */
  const runs = [[]];
  for (const { x, value } of points) {
    if (value === null) runs.push([]);
    else runs.at(-1)?.push({ x, y: 100 - (100 * value) / top });
  }
  const drawn = runs.filter((run) => run.length);
  const outlines = drawn.map((run) => `M${run.map(({ x, y }) => `${x.toFixed(2)} ${y.toFixed(2)}`).join('L')}h0`);
  const areas = drawn.map((run, index) => `${outlines[index]}V100H${run[0]?.x.toFixed(2)}z`);
  const attributes = { class: color, viewBox: '0 0 100 100', preserveAspectRatio: 'none', 'aria-hidden': 'true' };
  return h('svg.curve', attributes, h('path.area', { d: areas.join('') }), h('path.line', { d: outlines.join('') }));
}

/** @param {Slot[]} slots */
const isDrawn = (slots) => (/** @type {unknown} */ _, /** @type {number} */ index) => Number(slots[index]?.seconds) >= SLOT_SECONDS_MIN;

/**
 * Draws a small curve without axes.
 * @param {Api['Traffic']} traffic
 * @param {number[]} values One for each slot.
 * @param {string} color
 */
export function sparkline(traffic, values, color) {
  const drawn = values.filter(isDrawn(traffic.slots));
  const points = drawn.map((value, index) => ({ x: (100 * index) / Math.max(drawn.length - 1, 1), value }));
  return h('span.sparkline', curve(points, Math.max(...drawn, 1e-9) * 1.1, color));
}

/** The horizontal scale of a chart. */
class Axis {
  /** @param {Api['Traffic']} traffic */
  constructor(traffic) {
    this.step = traffic.step;
    this.slots = traffic.slots.filter(isDrawn(traffic.slots));
    this.to = Date.parse(traffic.to);
    // A cluster that has just started would have an almost empty chart.
    const first = Date.parse(this.slots[0]?.at ?? traffic.from);
    this.from = Math.max(Date.parse(traffic.from), Math.min(first, this.to - 9000 * this.step));
  }

  /** @param {number} time */
  x(time) {
    return (100 * (time - this.from)) / (this.to - this.from);
  }

  /**
   * Returns the position of a slot's end, so that an effect is never drawn before its cause.
   * @param {Slot} slot
   */
  position(slot) {
    return this.x(Math.min(Date.parse(slot.at) + 1000 * this.step, this.to));
  }

  /**
   * @param {Line} line
   * @returns {Point[]}
   */
  points(line) {
    return this.slots.flatMap((slot, index) => {
      const point = { x: this.position(slot), value: line.value(slot) };
      const distance = Date.parse(slot.at) - Date.parse(this.slots[index - 1]?.at ?? slot.at);
      return distance > 1000 * this.step ? [{ ...point, value: null }, point] : [point];
    });
  }

  ticks() {
    const interval = 1000 * (TICK_SECONDS[this.step] ?? 60);
    const times = [];
    for (let time = Math.ceil(this.from / interval) * interval; time < this.to; time += interval) times.push(time);
    return times.filter((time) => this.x(time) > 3 && this.x(time) < 97);
  }
}

/**
 * @param {Axis} axis
 * @param {Plot} plot
 */
function drawPlot(axis, plot) {
  return drawSeries(plot.lines.map((line) => ({ color: line.color, points: axis.points(line) })), plot);
}

/**
 * @param {{ color: string, points: Point[] }[]} series
 * @param {Plot} plot
 */
function drawSeries(series, { size, least, label }) {
  const top = ceiling(Math.max(least, ...series.flatMap(({ points }) => points.map((point) => point.value ?? 0))));
  const levels = (size === 'short' ? [0, 1] : [0, 0.5, 1]).map((level) =>
    h('div.level', { style: { bottom: `${100 * level}%` } }, h('span', level ? label(level * top) : '0')),
  );
  const curves = series.map(({ color, points }) => {
    const last = points.at(-1);
    const dot = typeof last?.value === 'number' && h('span.dot', { class: color, style: { left: `${last.x}%`, bottom: `${(100 * last.value) / top}%` } });
    return [curve(points, top, color), dot];
  });
  return h('div.plot', { class: size, 'aria-hidden': 'true' }, levels, curves);
}

/**
 * Draws a dashed line for each revision, and a label if there is room.
 * @param {Axis} axis
 * @param {Revision[]} revisions
 * @param {Set<number | null>} suspects The revisions that preceded a failure.
 */
function markers(axis, revisions, suspects) {
  const visible = revisions.map((entry) => ({ ...entry, x: axis.x(Date.parse(entry.at)) })).filter(({ x }) => x >= 0 && x <= 100);
  const suspectsFirst = visible.sort((one, other) => Number(suspects.has(other.revision)) - Number(suspects.has(one.revision)));
  /** @type {number[]} */
  const taken = [];
  return suspectsFirst.map(({ revision, message, x }) => {
    const hasRoom = taken.every((other) => Math.abs(other - x) >= LABEL_DISTANCE_MIN);
    if (hasRoom) taken.push(x);
    // A label also stands for the earlier revisions that it hides.
    const hidden = visible.filter((other) => other.revision < revision && x - other.x < LABEL_DISTANCE_MIN && !suspects.has(other.revision));
    const first = suspects.has(revision) ? revision : Math.min(revision, ...hidden.map((other) => other.revision));
    const [text, target] = first < revision ? [`${first}–${revision}`, `${first - 1}..${revision}`] : [revision, revision];
    const label = hasRoom && h('a.revision', { href: href(['history', target]), title: message, 'aria-label': `Revision ${text}` }, text);
    return h('div.marker', { key: revision, class: suspects.has(revision) && 'chosen', style: { left: `${x}%` } }, label);
  });
}

/**
 * @param {Api['Figures']} figures
 * @param {boolean} hasDurations
 */
function legend({ rate: perSecond, errorShare, clientErrorShare, errorsOfGateway, clientErrorsOfGateway, p50, p99 }, hasDurations) {
  const unit = (/** @type {number | null | undefined} */ part) => `% ${originOf(part)}`.trim();
  /** @type {[string, string | false, string, string][]} */
  const items = [
    ['Requests', 'requests', rate(perSecond), '/s'],
    ['4xx responses', false, percent(clientErrorShare), unit(clientErrorsOfGateway)],
    ['5xx responses', 'errors', percent(errorShare), unit(errorsOfGateway)],
    ['Median', hasDurations && 'p50', ...durationParts(p50)],
    ['99th percentile', hasDurations && 'p99', ...durationParts(p99)],
  ];
  const figures = items.map(([name, color, value, unit]) => {
    const isBad = color === 'errors' && errorShare > FAILING_SHARE / 10;
    return h('div', h('dt', color && h('span.swatch', { class: color }), name), h('dd', h('strong', { class: isBad && 'bad' }, value), unit));
  });
  return h('dl.figures', figures);
}

/**
 * Draws the figures and curves of `traffic`, with the revisions on top. The figures follow the pointer.
 * @param {Api['Traffic']} traffic
 * @param {{ revisions: Revision[], problems: Api['Alert'][], hasDurations: boolean }} options
 */
export function trafficChart(traffic, { revisions, problems, hasDurations }) {
  const axis = new Axis(traffic);
  const pointed = axis.slots.find((slot) => slot.at === pointedAt);
  /** @param {Event} event */
  function point(event) {
    const { left, width } = /** @type {Element} */ (event.currentTarget).getBoundingClientRect();
    const time = axis.from + ((axis.to - axis.from) * (/** @type {PointerEvent} */ (event).clientX - left)) / width;
    const slot = axis.slots.findLast((slot) => Date.parse(slot.at) + 500 * axis.step <= time);
    const next = (event.type === 'pointermove' && slot?.at) || null;
    if (next !== pointedAt) redraw();
    pointedAt = next;
  }
  const plots = [REQUESTS, ERRORS, ...(hasDurations ? [DURATIONS] : [])].map((plot) => drawPlot(axis, plot));
  const ticks = axis.ticks().map((time) => h('span.tick', { style: { left: `${axis.x(time)}%` } }, clock(time)));
  const cursor = pointed && h('div.cursor', { style: { left: `${axis.position(pointed)}%` } }, h('span.tick', clock(pointed.at, axis.step < 60)));
  const suspects = new Set(problems.map((problem) => problem.revision));
  return [
    partial(traffic.missing),
    legend(pointed ?? traffic.recent, hasDurations),
    h('div.chart', { onpointermove: point, onpointerleave: point }, plots, markers(axis, revisions, suspects), ticks, cursor),
  ];
}

/**
 * Draws the share of bad responses in both groups of a trial, for each interval between its points.
 * @param {Api['Trial']} trial
 */
export function comparisonChart({ points, seconds, state, elapsed }) {
  const length = Math.max(state === 'running' ? seconds : 1, elapsed);
  /** @type {(group: 'trial' | 'control') => Point[]} */
  const shares = (group) =>
    points.map((point, index) => {
      const added = (/** @type {'Requests' | 'Bad'} */ name) => point[`${group}${name}`] - (points[index - 1]?.[`${group}${name}`] ?? 0);
      // A request can turn out to be bad after it was counted.
      return { x: (100 * point.elapsed) / length, value: added('Requests') > 0 ? Math.min(Math.max(added('Bad') / added('Requests'), 0), 1) : null };
    });
  const series = [{ color: 'control', points: shares('control') }, { color: 'tried', points: shares('trial') }];
  const ticks = [0.25, 0.5, 0.75].map((part) => h('span.tick', { style: { left: `${100 * part}%` } }, `${compact.format(part * length)} s`));
  return [h('p.small.padded.top', 'Share of bad responses over time'), h('div.chart.comparison', drawSeries(series, { ...ERRORS, size: 'tall' }), ticks)];
}
