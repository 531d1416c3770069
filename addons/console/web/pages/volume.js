import * as actions from '../actions.js';
import {h} from '../dom.js';
import * as f from '../format.js';
import {resource, store} from '../store.js';
import * as ui from '../ui.js';
import {replicaState} from './volumes.js';

const historyInterval = 10000; // milliseconds
const backupsInterval = 60000; // listing reads from the destination
const backupsTimeout = 130000; // longer than the server's

export function volume(name) {
  const found = (store.status.volumes ?? []).filter(v => v.name === name);
  const [v] = found;
  if (!v) return ui.card('', ui.empty('volumes', 'Volume not found', `${name} does not exist, or was removed.`));
  const users = f.usersOf(v);
  const isSync = v.replication === 'sync';
  return [
    ui.heading([v.name, ui.badge(v.state)],
      [ui.tag(isSync ? 'synchronous' : 'snapshots'),
        users.length ? ['Used by ', users.map((key, i) => [i > 0 && ', ', ui.workloadLink(key)])] : 'No workload uses it'],
      actions.button(actions.snapshot(v), 'Take snapshot')),
    h('.stack',
      found.length > 1 && ui.notice('warn', 'A volume of each kind has this name. This page shows the first.'),
      v.losses?.filter(loss => !loss.acknowledged).map(loss =>
        ui.notice('bad', f.describeLoss(loss), `After checking the data, run \`colloid volumes acknowledge ${v.name}\`.`))),
    h('.columns', failoverExposure(v), disasterExposure(v), dataTile(v)),
    replicas(v), history(v), backups(v),
  ];
}

function failoverExposure(v) {
  const automatic = v.failover_after_seconds ? `automatic, after ${f.duration(v.failover_after_seconds)}` : 'automatic';
  return ui.tile('Lost if its host fails', f.atRisk(v), '', {
    Failover: {true: automatic, false: 'manual'}[store.failsOver[v.name]] ?? f.none,
    ...v.max_loss_seconds && {'Loss limit': f.duration(v.max_loss_seconds)},
    ...v.replication !== 'sync' && {Snapshot: v.committed ? f.ago(v.committed.time) : 'none'},
  });
}

const disasterExposure = v => ui.tile('Lost if all hosts are destroyed', v.last_backup ? `${f.age(v.last_backup)} of writes` : 'everything', '', {
  Backup: v.last_backup ? f.dateTime(v.last_backup) : 'none',
});

const dataTile = v => ui.tile('Size', f.bytes(v.bytes), '', {
  ...v.replication === 'sync' && {History: f.bytes(v.history_bytes ?? 0), 'Free space': f.bytes(v.room_bytes ?? 0)},
  Owner: [ui.cellLink(v.owner), v.moving_to && [' → ', ui.cellLink(v.moving_to)]],
  Serving: v.serving ? 'yes' : 'no',
});

const byCell = (a, b) => f.compare(f.cellName(a.cell), f.cellName(b.cell));

const replicas = v => ui.card('Replicas', ui.table('replicas', (v.replicas ?? []).toSorted(byCell), [
  ['Host', r => [ui.cellLink(r.cell), ' ', r.cell === v.owner && ui.tag('owner')]],
  ['State', r => [ui.badge(replicaState(r, v)), ui.note(r.problem)]],
  v.replication === 'sync' ? ['Behind by', r => r.reachable ? f.bytes(r.lag_bytes ?? 0) : f.none, {class: 'number'}]
    : ['Newest snapshot', r => r.head ? f.ago(r.head.time) : f.none, {class: 'number'}],
]));

const time = value => h('time', ui.mono(f.dateTime(value)), ' ', ui.muted(f.ago(value)));

function history(v) {
  const known = resource(`volumes/${encodeURIComponent(v.name)}/history`, historyInterval);
  return [
    ui.card('Snapshots', ui.loaded(known, ({snapshots}) => ui.table('snapshots', snapshots, [
      ['Snapshot', s => ui.mono(s.id), {class: 'fit'}],
      ['Taken', s => time(s.time)],
      ['Kind', s => s.branch ? ui.badge('warning', 'branch') : s.reason],
      ['Hosts', s => s.cells.map(f.cellName).sort().join(', '), {class: 'text'}],
      ['Size', s => f.bytes(s.bytes), {class: 'number'}],
      ['', s => actions.button(actions.restoreSnapshot(v, s)), {class: 'number'}],
    ], undefined, 10))),
    known.data?.events.length > 0 && ui.card('Failovers, losses and restores', ui.table('events', known.data.events.toReversed(), [
      ['Time', e => time(e.time), {class: 'fit'}],
      ['Host', e => ui.cellLink(e.cell), {class: 'fit'}],
      ['Event', e => ui.prose(e.text), {class: 'text'}],
    ], undefined, 10)),
  ];
}

function backups(v) {
  const hosts = store.status.backups ?? [];
  if (!hosts.length) {
    return ui.card('Backups', h('.empty', h('p', ui.prose('No host has a backup destination. Set one with `colloid backups setup DESTINATION`.'))));
  }
  const problems = hosts.map(host => {
    const text = host.state === 'down' ? 'its backup unit does not answer' : host.damage || host.problem;
    return text && h('.inset', ui.notice('bad', `${f.cellName(host.cell)}: ${text}`));
  });
  const withVolume = list => list.flatMap(b => b.volumes?.filter(copy => copy.name === v.name).map(({bytes}) => ({...b, bytes})) ?? []);
  // The parameter only makes a new backup appear at once.
  const list = resource(`backups?last=${encodeURIComponent(v.last_backup ?? '')}`, backupsInterval, backupsTimeout);
  return ui.card('Backups', [problems, ui.loaded(list, all => ui.table('backups', withVolume(all), [
    ['Backup', b => ui.mono(b.id.slice(0, 12)), {class: 'fit'}],
    ['Started', b => time(b.time)],
    ['Kind', b => [b.requested ? 'manual' : 'scheduled', ' ', b.cluster !== store.status.cell.cluster && ui.badge('warning', 'another cluster')]],
    ['Size', b => f.bytes(b.bytes), {class: 'number'}],
    ['', b => actions.button(actions.restoreBackup(v, b)), {class: 'number'}],
  ], h('.empty', 'No backup has this volume yet'), 10))],
  h('.buttons', hosts.some(host => host.state === 'running') && ui.badge('starting', 'running'), actions.button(actions.backUp(), 'Back up now')));
}
