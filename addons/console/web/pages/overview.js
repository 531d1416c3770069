import {h} from '../dom.js';
import * as f from '../format.js';
import {setView, store} from '../store.js';
import * as ui from '../ui.js';

const alarmsShown = 3;
const eventsShown = 6;
const namedInstancesMax = 12; // if a cell has more, the map draws instances as squares
const legend = {good: 'Ready', busy: 'Changing', warn: 'Unready', bad: 'Failing', idle: 'Completed', unknown: 'Unknown'};

export function overview() {
  const {cell, workloads, volumes = []} = store.status;
  const instances = f.instancesOf(workloads);
  return [
    ui.heading('Overview', `Cluster ${f.short(cell.cluster)} · joining is ${cell.join} · version ${cell.version}`),
    h('.tiles',
      tile('Hosts', 'cells', f.members().map(f.cellState)),
      tile('Workloads', 'workloads', workloads.map(f.workloadState)),
      tile('Instances', 'workloads', instances.map(i => i.state)),
      tile('Volumes', 'volumes', volumes.map(v => v.state))),
    h('.stack', alarms()),
    redundancy(),
    ui.card('Cluster map', map(instances),
      h('.legend', Object.entries(legend).map(([tone, text]) => h('span', h('i.square', {class: tone}), text)))),
    ui.card('Recent events', ui.eventTable(store.events.slice(-eventsShown)), h('a', {href: ui.href('events')}, 'View all')),
  ];
}

function tile(title, page, states) {
  const groups = [...Map.groupBy(states, f.label)].sort(([, a], [, b]) => b.length - a.length);
  return h('a.card.tile', {href: ui.href(page)}, h('h2', title), h('strong', states.length), ui.stateBar(states),
    h('.note', groups.map(([state, list]) => `${list.length}\u00a0${state}`).join(' · ') || 'None yet'));
}

export function alarms() {
  const hint = a => a.code === 'state-conflict' ? 'choose a value on the Conflicts page' : a.hint;
  const all = f.groupAlarms(store.status.alarms ?? []);
  const {expanded} = store.view;
  return [
    (expanded ? all : all.slice(0, alarmsShown)).map(a => ui.notice(f.tone(a.severity), a.text, hint(a), a.consequences)),
    all.length > alarmsShown && h('button.button', {onclick: () => setView({expanded: !expanded})},
      expanded ? 'Show fewer alarms' : `Show all ${all.length} alarms`),
  ];
}

/** Says what a dead host would cost, and the next step. */
export function redundancy() {
  const summary = r => r.volumes ? `${r.summary}: ${r.volumes.join(', ')}` : r.summary;
  return store.redundancy.length > 0 &&
    h('.stack', store.redundancy.map(r => ui.notice(r.unprotected ? 'warn' : 'idle', `${summary(r)}. ${r.cost}`, r.next)));
}

function map(instances) {
  const byCell = Map.groupBy(instances, i => i.cell);
  const named = [...byCell.values()].every(list => list.length <= namedInstancesMax);
  const mark = i => h(named ? 'a.badge' : 'a.square', {
    class: `${f.tone(i.state)} ${store.view.hovered === i.key ? 'related' : ''}`,
    href: ui.href('workloads', i.key), title: `${i.name}: ${f.label(i.state)}`, tabindex: named ? null : -1,
    onpointerenter: () => setView({hovered: i.key}), onpointerleave: () => setView({hovered: null}),
  }, named && i.name);
  return h('.map', f.members().map(c => h('.cell',
    h('header', h('div', h('h3', ui.cellLink(c.id)), h('.note.mono', c.address)), ui.badge(f.cellState(c))),
    h('.instances', byCell.get(c.id)?.map(mark) ?? ui.muted('No instances')),
    h('div', ui.meter(c.cpu_percent, 'CPU'), ui.meter(c.memory_percent, 'Memory'), ui.meter(c.disk_percent, 'Disk')))));
}
