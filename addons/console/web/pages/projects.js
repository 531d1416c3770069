// The first page: one row for each project.

import {h} from '../dom.js';
import * as f from '../format.js';
import {store} from '../store.js';
import * as ui from '../ui.js';
import {alarms} from './overview.js';

export const servicesOf = p => store.status.workloads.filter(w => w.project === p.name);
export const stateBadge = p => ui.badge(p.state, f.label(p.state) + (p.service ? ` (${p.service})` : ''));
export const hostLinks = (cells = []) => cells.length ? h('.list', cells.map(ui.cellLink)) : f.none;
export const backupAge = time => time ? h('time', {title: f.dateTime(time)}, f.ago(time)) : ui.badge('warning', 'none');

/** Lists where clients reach a project, its URLs first. */
export const addressesOf = p => servicesOf(p).flatMap(f.addressesOf).sort((a, b) => !a.url - !b.url);

export function projects() {
  const others = store.status.workloads.filter(w => !w.project).length;
  return [
    ui.heading('Projects', 'Your applications, one for each Compose file',
      !store.readOnly && h('a.button.primary', {href: ui.href('deploy')}, 'Deploy')),
    h('.stack', alarms()),
    ui.card('', ui.table('projects', store.projects, [
      ['Project', p => h('a', {href: ui.href('projects', p.name)}, h('b', p.name)), {sort: p => p.name}],
      ['URL', p => ui.addressList(addressesOf(p))],
      ['State', stateBadge, {sort: p => -f.severity(p.state)}],
      ['Host', p => hostLinks(p.cells)],
      ['Release', p => p.release ? h('a', {href: ui.href('projects', p.name, 'releases')}, p.release) : f.none],
      ['Last backup', p => f.volumesOf(servicesOf(p)).length ? backupAge(p.backup) : f.none],
    ], ui.empty('projects', 'No projects yet', 'Choose Deploy, or run `colloid apply -f compose.yaml`.'))),
    others > 0 && h('p.muted', 'Outside any project: ', h('a', {href: ui.href('workloads')}, f.count(others, 'workload'))),
  ];
}
