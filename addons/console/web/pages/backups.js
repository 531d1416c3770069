// Where backups go, and how old each volume's last backup is.

import {h} from '../dom.js';
import * as f from '../format.js';
import {store} from '../store.js';
import * as ui from '../ui.js';
import {backupAge} from './projects.js';

export function backups() {
  const alarms = (store.status.alarms ?? []).filter(a => a.code.startsWith('backup'));
  return [
    ui.heading('Backups', 'Open a volume to list its backups, or to restore one'),
    h('.stack', alarms.map(a => ui.notice(f.tone(a.severity), a.text, a.hint))),
    ui.card('Destinations', ui.table('destinations', store.status.backups ?? [], [
      ['Host', b => ui.cellLink(b.cell)],
      ['Destination', b => b.destination, {class: 'text'}],
      ['State', b => ui.badge(b.state)],
      ['Last backup', b => backupAge(b.last)],
    ], ui.empty('backups', 'Backups are not configured', 'Run `colloid backups setup DESTINATION`.'))),
    ui.card('Volumes', ui.table('volumes', store.status.volumes ?? [], [
      ['Volume', v => ui.volumeLink(v), {sort: v => v.name}],
      ['Workloads', v => h('.list', f.usersOf(v).map(name => ui.workloadLink(name)))],
      ['Last backup', v => backupAge(v.last_backup), {sort: v => v.last_backup ?? ''}],
    ])),
  ];
}
