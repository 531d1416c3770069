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
    return [title, ui.card('', ui.empty('workloads', 'No workloads yet', 'Deploy one with `colloid apply -f compose.yaml`.'))];
  }
  const {query, group = 'All'} = store.view;
  const found = all.filter(w => f.matches(query, w.key, w.project, f.shortImage(w.image), f.label(w.state)));
  return [
    title,
    h('.toolbar', ui.filterInput('Filter by name, project or image'),
      h('.segments', Object.entries(groups).map(([name, test]) =>
        h('button', {'aria-pressed': name === group, onclick: () => setView({group: name, pages: {}})},
          name, ui.muted(found.filter(test).length))))),
    ui.card('', ui.table('matching workloads', found.filter(groups[group]), [
      ['Name', w => [ui.workloadLink(w.key), ' ', ui.tag(w.project)], {sort: w => w.name}],
      ['State', w => h('span', {title: f.withHostNames(w.reason)}, ui.badge(w.state)), {sort: w => -f.severity(w.state)}],
      ['Ready', w => h('.meter', ui.stateBar(w.instances.filter(i => i.placed).map(i => i.state), w.replicas),
        h('span', `${w.ready}/${w.replicas}`))],
      ['Type', w => ui.muted(f.typeOf(w)), {sort: w => w.key}],
      ['Image', w => h('span.mono', {title: w.image}, f.shortImage(w.image))],
      ['Restarts', w => w.restarts ?? f.none, {class: 'number', sort: w => w.restarts}],
      ['CPU', w => f.cpu(w.cpu), {class: 'number', sort: w => w.cpu}],
      ['Memory', w => f.bytes(w.memory), {class: 'number', sort: w => w.memory}],
    ])),
  ];
}
