import {h} from '../dom.js';
import * as f from '../format.js';
import {store} from '../store.js';
import * as ui from '../ui.js';

export function events() {
  const {query} = store.view;
  const found = store.events.filter(e => f.matches(query, e.workload, e.cell && f.cellName(e.cell), e.text));
  return [
    ui.heading('Events', `Recent changes in the cluster, as observed by ${f.cellName(store.status.cell.id)}`),
    h('.toolbar', ui.filterInput('Filter by workload, host or text')),
    ui.card('', ui.eventTable(found,
      ui.empty('events', query ? 'No matching events' : 'No events yet', 'The log keeps the last 1,000 events.'))),
  ];
}
