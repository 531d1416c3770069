import * as actions from '../actions.js';
import {usageCharts} from '../chart.js';
import {h} from '../dom.js';
import * as f from '../format.js';
import {store} from '../store.js';
import * as ui from '../ui.js';

const path = c => c.self ? 'this host' : c.state === 'dead' || c.unreached ? 'none' : [
  c.relay ? `relayed by ${f.cellName(c.relay)}` : c.path ?? 'none',
  c.state === 'alive' && c.rtt_us > 0 && ` · ${(c.rtt_us / 1000).toFixed(1)} ms`,
];

export function cells() {
  const {join_window: joinWindow} = store.status.cell;
  const found = f.members().filter(c => f.matches(store.view.query, c.hostname, c.id, c.address, f.cellState(c)));
  const load = (title, field) => [title, c => ui.meter(c[field]), {sort: c => c[field] ?? -1}];
  return [
    ui.heading('Hosts', joinWindow ? `Joining is open to ${joinWindow}` : 'New hosts need a join token or your approval',
      actions.button(actions.approve(), 'Approve a join')),
    h('.toolbar', ui.filterInput('Filter by name, address or state')),
    ui.card('', ui.table('matching hosts', found, [
      ['Name', c => [ui.cellLink(c.id), h('.note.mono', c.address)], {sort: c => f.cellName(c.id)}],
      ['State', c => ui.badge(f.cellState(c)), {sort: c => -f.severity(f.cellState(c))}],
      ['Instances', c => c.instances, {class: 'number', sort: c => c.instances}],
      load('CPU', 'cpu_percent'), load('Memory', 'memory_percent'), load('Disk', 'disk_percent'),
      ['Path', c => ui.muted(path(c))],
      ['Last contact', c => ui.muted(f.lastContact(c.id)), {class: 'number'}],
    ])),
  ];
}

export function cell(id) {
  const c = f.findCell(id);
  if (!c) return ui.card('', ui.empty('cells', 'Host not found', `${id} is not a member of this cluster.`));
  const caption = `Total of ${f.count(store.usage.filter(u => u.cell === id).length, 'instance')}`;
  const panel = (title, facts) => h('section.card.tile', h('h2', title), ui.facts(facts));
  return [
    ui.heading([f.cellName(id), ui.badge(f.cellState(c))], [c.hostname !== f.cellName(id) && ui.tag(c.hostname), ui.mono(id)],
      actions.button(actions.drainOrUncordon(c))),
    h('.columns',
      panel('Host', {
        Capacity: `${f.cores(c.cpu_millicores)}, ${f.bytes(c.memory_mib * 2 ** 20)}`,
        Runtimes: c.runtimes.join(', ') || 'none', Version: [c.version, c.arch].join(' · '),
      }),
      panel('Connection', {Address: ui.mono(c.address), Path: path(c), 'Last contact': f.lastContact(id)}),
      panel('Host load', {CPU: ui.meter(c.cpu_percent), Memory: ui.meter(c.memory_percent), Disk: ui.meter(c.disk_percent)})),
    usageCharts(id, caption, caption),
    ui.card('Instances', ui.instanceTable(f.instancesOf(store.status.workloads).filter(i => i.cell === id))),
    c.self && ui.card('Helpers', ui.table('helpers', store.status.cell.helpers, [
      ['Name', helper => helper.name],
      ['State', helper => ui.badge(!helper.connected ? 'not running' : helper.silent_seconds ? 'unavailable' : 'connected')],
      ['Unavailable features', helper => helper.degradations?.map(ui.note) ?? f.none, {class: 'text'}],
    ])),
  ];
}
