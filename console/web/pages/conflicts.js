import * as actions from '../actions.js';
import {h} from '../dom.js';
import {store} from '../store.js';
import * as ui from '../ui.js';

export function conflicts() {
  return [
    ui.heading('Conflicts', 'A workload that was changed concurrently on several cells is frozen until you choose a value'),
    store.conflicts.length ? store.conflicts.map(sideBySide)
      : ui.card('', ui.empty('conflicts', 'No conflicts', 'This cell has seen no concurrent changes that need a decision.')),
  ];
}

function sideBySide(conflict) {
  const lines = conflict.values.map(value => new Set(value.text.split('\n')));
  const differs = line => !lines.every(set => set.has(line));
  const side = (value, index) => ui.card(h('span', `Value ${index + 1}, from `, ui.cellLink(value.cell)),
    value.deleted ? h('.empty', 'Deleted') : ui.source(value.text, differs),
    actions.button(actions.resolve(conflict, index), value.deleted ? 'Keep the deletion' : 'Keep this value'));
  return ui.card([ui.workloadLink(conflict.key), ui.badge('conflict')], h('.columns.inset', conflict.values.map(side)),
    ui.muted('Differences are highlighted. Secrets and file contents are not shown.'));
}
