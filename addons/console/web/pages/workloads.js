import * as actions from '../actions.js';
import {h} from '../dom.js';
import * as f from '../format.js';
import {setView, store} from '../store.js';
import * as ui from '../ui.js';

const groups = {
  All: () => true,
  'Needs attention': w => f.needsAttention(w.state),
  Changing: w => f.tone(w.state) === 'busy',
  Healthy: w => w.state === 'ok',
};

export function workloads() {
  const usage = Map.groupBy(store.usage, u => u.key);
  const all = store.status.workloads.map(w => ({
    ...w, name: f.nameOf(w.key), state: f.workloadState(w), restarts: f.total(w.instances, 'restarts'),
    cpu: f.total(usage.get(w.key) ?? [], 'millicores'), memory: f.total(usage.get(w.key) ?? [], 'memory_bytes'),
  })).sort((a, b) => f.compare(a.name, b.name));
  const title = ui.heading('Workloads', 'Containers, modules and processes that the cluster should run');
  if (!all.length) {
    return [title, ui.card('', ui.empty('workloads', 'No workloads yet', 'Run `colloid up -d` beside a Compose file.'))];
  }
  const {query, group = 'All'} = store.view;
  const found = all.filter(w => f.matches(query, w.key, w.project, f.shortImage(w.image), f.label(w.state)));
  const projects = [...Map.groupBy(found.filter(groups[group]), w => w.project ?? '')]
    .sort(([a], [b]) => !a - !b || f.compare(a, b));
  return [
    title,
    h('.toolbar', ui.filterInput('Filter by name, project or image'),
      h('.segments', Object.entries(groups).map(([name, test]) =>
        h('button', {'aria-pressed': name === group, onclick: () => setView({group: name, pages: {}})},
          name, ui.muted(found.filter(test).length))))),
    projects.map(([name, shown]) => project(name, shown, all.filter(w => (w.project ?? '') === name), all.length)),
    !projects.length && ui.card('', h('.empty', 'No matching workloads')),
  ];
}

/** Renders the workloads of a project that match the filter. Its actions apply to all its members. */
function project(name, shown, members, total) {
  const title = name ? [h('a', {href: ui.href('projects', name)}, name), ui.tag(f.count(members.length, 'workload'))]
    : members.length < total && 'No project';
  const buttons = name && h('.buttons', actions.forProject(name, members).map(action => actions.button(action)));
  return h('.project', {'data-project': name}, ui.card(title, ui.table(`workloads ${name}`.trim(), shown, columns), buttons));
}

const volumeLinks = volumes => volumes.length ? h('.lines', volumes.map(ui.volumeLink)) : f.none;

const columns = [
  ['Name', w => [ui.workloadLink(w.key), h('.note', {title: w.image}, `${f.typeOf(w)} · ${f.shortImage(w.image)}`)], {sort: w => w.name}],
  ['State', w => h('span', {title: f.withHostNames(w.reason)}, ui.badge(w.state)), {sort: w => -f.severity(w.state)}],
  ['Ready', w => h('.meter', ui.stateBar(w.instances.filter(i => i.placed).map(i => i.state), w.replicas),
    h('span', `${w.ready}/${w.replicas}`))],
  ['URLs', w => ui.addressList(f.addressesOf(w))],
  ['Volumes', w => volumeLinks(f.volumesOf([w]))],
  ['Restarts', w => w.restarts ?? f.none, {class: 'number', sort: w => w.restarts}],
  ['CPU', w => f.cpu(w.cpu), {class: 'number', sort: w => w.cpu}],
  ['Memory', w => f.bytes(w.memory), {class: 'number', sort: w => w.memory}],
];
