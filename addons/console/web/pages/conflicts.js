import * as actions from '../actions.js';
import {h} from '../dom.js';
import * as f from '../format.js';
import {resource, store} from '../store.js';
import * as ui from '../ui.js';

export function conflicts() {
  return [
    ui.heading('Conflicts', 'A workload that was changed concurrently on several hosts is frozen until you choose a value',
      store.conflicts.some(c => c.values.some(value => value.variables)) && ui.revealButton()),
    store.conflicts.length ? store.conflicts.map(revealed).map(sideBySide)
      : ui.card('', ui.empty('conflicts', 'No conflicts', 'This host has seen no concurrent changes that need a decision.')),
  ];
}

/** Returns the conflict with its environment values, once they are asked for and have arrived. */
function revealed(conflict) {
  const {data} = store.view.reveal && f.findWorkload(conflict.key)
    ? resource(`workloads/${encodeURIComponent(conflict.key)}?reveal=true`) : {};
  return data?.digest === conflict.digest ? {...conflict, values: data.values} : conflict;
}

function sideBySide(conflict) {
  const lines = conflict.values.map(value => new Set(value.text.split('\n')));
  const differs = line => !lines.every(set => set.has(line));
  const side = (value, index) => ui.card(h('span', `Value ${index + 1}, from `, ui.cellLink(value.cell)),
    value.deleted ? h('.empty', 'Deleted') : ui.source(value.text, differs),
    actions.button(actions.resolve(conflict, index), value.deleted ? 'Keep the deletion' : 'Keep this value'));
  return ui.card([ui.workloadLink(conflict.key), ui.badge('conflict')], h('.columns.inset', conflict.values.map(side)),
    ui.muted('Differences are highlighted, except in masked values, secrets and files.'));
}
