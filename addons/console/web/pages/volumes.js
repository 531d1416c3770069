import {h} from '../dom.js';
import * as f from '../format.js';
import {store} from '../store.js';
import * as ui from '../ui.js';
import {redundancy} from './overview.js';

export function volumes() {
  const all = store.status.volumes ?? [];
  const title = ui.heading('Volumes', 'Each volume has a copy on up to three hosts, unless its settings say otherwise.');
  if (!all.length) {
    return [title, ui.card('', ui.empty('volumes', 'No volumes', 'Add `volume data /data` to a stateful workload.'))];
  }
  const lost = v => v.losses?.filter(loss => !loss.acknowledged).map(loss => ui.note(f.describeLoss(loss)));
  const ifSync = (v, bytes) => v.replication === 'sync' ? f.bytes(bytes ?? 0) : f.none;
  return [
    title,
    redundancy(),
    h('.toolbar', ui.filterInput('Filter by name or state')),
    ui.card('', ui.table('matching volumes', all.filter(v => f.matches(store.view.query, v.name, f.label(v.state))), [
      ['Name', v => ui.volumeLink(v), {class: 'name', sort: v => v.name}],
      ['State', v => [ui.badge(v.state), lost(v)], {sort: v => -f.severity(v.state)}],
      ['Workloads', v => h('.list', f.usersOf(v).map(name => ui.workloadLink(name))), {class: 'name'}],
      ['Owner', v => [ui.cellLink(v.owner), v.moving_to && [' → ', ui.cellLink(v.moving_to)]]],
      ['Replicas', replicas],
      ['At risk', f.atRisk],
      ['Size', v => f.bytes(v.bytes), {class: 'number', sort: v => v.bytes}],
      ['History', v => ifSync(v, v.history_bytes), {class: 'number', sort: v => v.history_bytes ?? 0}],
      ['Free space', v => ifSync(v, v.room_bytes), {class: 'number', sort: v => v.room_bytes ?? 0}],
      ['Last backup', v => v.last_backup ? f.ago(v.last_backup) : 'none', {class: 'number'}],
    ])),
  ];
}

export function replicaState(r, {committed, replication}) {
  if (!r.reachable) return 'unreachable';
  if (r.problem) return 'failed';
  if (replication === 'sync') return r.member && r.has_data ? 'ok' : 'pending';
  if (!r.head || !committed) return 'pending';
  return (r.head.epoch - committed.epoch || r.head.number - committed.number) < 0 ? 'behind' : 'ok';
}

function replicas(v) {
  const all = (v.replicas ?? []).map(r => ({...r, name: f.cellName(r.cell), state: replicaState(r, v)}))
    .sort((a, b) => f.compare(a.name, b.name));
  return [
    h('.list', all.map(r => ui.badge(r.state, r.state === 'ok' ? r.name : `${r.name}: ${r.state}`))),
    all.map(r => ui.note(r.problem && `${r.name}: ${r.problem}`)),
  ];
}
