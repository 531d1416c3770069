// The first page: one row for each project.

import {h} from '../dom.js';
import * as f from '../format.js';
import {store} from '../store.js';
import * as ui from '../ui.js';
import {alarms} from './overview.js';

export const servicesOf = p => store.status.workloads.filter(w => w.project === p.name);
export const hostLinks = (cells = []) => cells.length ? h('.list', cells.map(ui.cellLink)) : f.none;
export const backupAge = time => time ? h('time', {title: f.dateTime(time)}, f.ago(time)) : ui.badge('warning', 'none');

/** Reports whether visitors cannot use a site that is meant to run. Without routes, any service may be the site. */
function isDown(p) {
  const routed = (store.status.ingress?.routes ?? []).filter(route => route.project === p.name).map(route => route.workload);
  const isInOutage = w => f.alarmsOf(w).some(a => a.code === 'workload-unavailable' && a.severity === 'critical');
  const isSite = w => routed.length ? routed.includes(f.nameOf(w.key)) : isInOutage(w) && !w.key.startsWith('job.');
  return servicesOf(p).some(w => isSite(w) && w.replicas > 0 && (w.serving === 0 || w.route_problem));
}

export function stateBadge(p) {
  const text = f.label(p.state) + (p.service ? ` (${p.service})` : '');
  return isDown(p) ? ui.badge('down', `down: ${text}`) : ui.badge(p.state, text);
}

/** Lists where clients reach a project, its URLs first. */
export const addressesOf = p => servicesOf(p).flatMap(f.addressesOf).sort((a, b) => !a.url - !b.url);

export function projects() {
  const others = store.status.workloads.filter(w => !w.project).length;
  return [
    ui.heading('Projects', 'Your applications, one for each Compose file'),
    h('.stack', alarms()),
    ui.card('', ui.table('projects', store.projects, [
      ['Project', p => h('a', {href: ui.href('projects', p.name)}, h('b', p.name)), {class: 'name', sort: p => p.name}],
      ['URL', p => ui.addressList(addressesOf(p)), {class: 'name'}],
      ['State', stateBadge, {class: 'name', sort: p => -f.severity(isDown(p) ? 'down' : p.state)}],
      ['Host', p => hostLinks(p.cells)],
      ['Release', p => p.release ? h('a', {href: ui.href('projects', p.name, 'releases')}, p.release) : f.none],
      ['Last backup', p => f.volumesOf(servicesOf(p)).length ? backupAge(p.backup) : f.none],
    ], ui.empty('projects', 'No projects yet', 'Run `colloid up -d`.'))),
    others > 0 && h('p.muted', 'Outside any project: ', h('a', {href: ui.href('workloads')}, f.count(others, 'workload'))),
  ];
}
