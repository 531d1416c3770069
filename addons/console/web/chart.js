// Charts of requests, and of CPU and memory usage.

import {h} from './dom.js';
import * as f from './format.js';
import {resource, setView, store} from './store.js';
import {card, muted, note} from './ui.js';

const gapMin = 90000; // milliseconds without a sample that break the line; older samples are a minute apart
const spanMin = 60000;

const decimal = n => [1, 2, 4, 10].map(step => step * 10 ** Math.floor(Math.log10(n))).find(top => top >= n);

/** Charts a project's requests at all edges. */
export function trafficCharts(project) {
  const {data, error} = resource(`projects/${encodeURIComponent(project)}/traffic`, 5000);
  const {points = [], incomplete} = data ?? {};
  const rate = {format: f.number, roundUp: decimal};
  return h('.stack',
    h('.columns',
      chart(points, {title: 'Requests', field: 'requests', caption: 'per minute', ...rate}),
      chart(points, {title: 'Errors', field: 'errors', caption: '5xx per minute', ...rate}),
      chart(points, {title: 'Latency', field: 'latency', caption: 'average', format: f.milliseconds, roundUp: decimal})),
    error && note(`The requests could not be read: ${error}`),
    incomplete && note(`Requests through ${incomplete.join(', ')} may be missing. A host loses its counts when it restarts or is down.`));
}

/** Charts the totals for a workload key or a cell ID. The captions state limits or capacity. */
export function usageCharts(subject, cpuCaption, memoryCaption) {
  const points = resource(`usage/${encodeURIComponent(subject)}`, 2500).data ?? [];
  return h('.columns',
    chart(points, {title: 'CPU', field: 'millicores', format: f.cpu, caption: cpuCaption, roundUp: decimal}),
    chart(points, {
      title: 'Memory', field: 'memory_bytes', format: f.bytes, caption: memoryCaption,
      roundUp: n => 2 ** Math.ceil(Math.log2(n)),
    }));
}

/** Splits points into runs of consecutive measurements, so that no line is drawn across missing data. */
function runsOf(points, field) {
  const runs = [];
  points.forEach((point, i) => {
    if (point[field] == null) return;
    if (points[i - 1]?.[field] == null || point.time - points[i - 1].time > gapMin) runs.push([]);
    runs.at(-1).push(point);
  });
  return runs;
}

function chart(points, {title, field, format, caption, roundUp}) {
  const runs = runsOf(points, field);
  if (!runs.length) return card(title, h('.chart.empty', 'No measurements yet'), muted(caption));
  const end = points.at(-1).time;
  const start = Math.min(points[0].time, end - spanMin);
  const top = roundUp(Math.max(10, ...points.map(p => 1.1 * p[field])));
  const x = p => 100 * (p.time - start) / (end - start);
  const line = run => 'M' + run.map(p => `${x(p)} ${100 - 100 * p[field] / top}`).join('L') + 'h0';

  const {pointer} = store.view;
  const hovered = pointer && points.find(p => p.time >= pointer);
  const value = format((hovered ?? points.at(-1))[field]);
  const onpointermove = event => {
    const box = event.currentTarget.getBoundingClientRect();
    setView({pointer: start + (end - start) * (event.clientX - box.left) / box.width});
  };
  return card([title, h('span.reading', value)], h('.chart', {class: field},
    h('.y', [top, top / 2, 0].map(n => h('span', format(n)))),
    h('svg', {
      viewBox: '0 0 100 100', preserveAspectRatio: 'none', role: 'img', 'aria-label': `${title}: ${value}`,
      onpointermove, onpointerleave: () => setView({pointer: null}),
    },
    h('path.grid', {d: 'M0 0H100M0 50H100M0 100H100'}),
    h('path.area', {d: runs.map(run => `${line(run)}V100H${x(run[0])}Z`).join('')}),
    h('path.line', {d: runs.map(line).join('')}),
    hovered && h('path.cursor', {d: `M${x(hovered)} 0V100`})),
    h('.x', [start, (start + end) / 2, end].map(time => h('span', f.clock(time)))),
  ), muted(hovered ? f.clock(hovered.time) : caption));
}
