// The pages. #/NAME shows list(), and #/NAME/ID/TAB shows detail(ID, TAB). key is the shortcut that follows "g".

import {members} from './format.js';
import {audit} from './pages/audit.js';
import {backups} from './pages/backups.js';
import {cell, cells} from './pages/cells.js';
import {conflicts} from './pages/conflicts.js';
import {events} from './pages/events.js';
import {ingress} from './pages/ingress.js';
import {network} from './pages/network.js';
import {overview} from './pages/overview.js';
import {project} from './pages/project.js';
import {projects} from './pages/projects.js';
import {volume} from './pages/volume.js';
import {volumes} from './pages/volumes.js';
import {workload} from './pages/workload.js';
import {workloads} from './pages/workloads.js';
import {store} from './store.js';

export const pages = [
  {name: 'projects', title: 'Projects', key: 'p', list: projects, detail: project, count: () => store.projects.length},
  {name: 'cells', title: 'Hosts', key: 'c', list: cells, detail: cell, count: () => members().length},
  {name: 'volumes', title: 'Volumes', key: 'v', list: volumes, detail: volume, count: s => s.volumes?.length},
  {name: 'backups', title: 'Backups', key: 'b', list: backups},
  {name: 'events', title: 'Events', key: 'e', list: events},
  {name: 'overview', title: 'Overview', key: 'o', list: overview},
  {name: 'workloads', title: 'Workloads', key: 'w', list: workloads, detail: workload, count: s => s.workloads.length},
  {name: 'network', title: 'Network', key: 'n', list: network},
  {name: 'ingress', title: 'Ingress', key: 'i', list: ingress},
  {name: 'audit', title: 'Audit', key: 'a', list: audit, detail: audit},
  {name: 'conflicts', title: 'Conflicts', key: 'x', list: conflicts, count: () => store.conflicts.length, urgent: true},
];

/** Returns the page in the address bar and the rest of its path. A malformed address selects the projects. */
export function route() {
  try {
    const [name, ...path] = location.hash.slice(2).split('/').map(decodeURIComponent);
    const page = pages.find(page => page.name === name) ?? pages[0];
    return {page, path: page.detail ? path.filter(Boolean) : []};
  } catch {
    return {page: pages[0], path: []};
  }
}
