// The releases and the snapshots of a project, in one table.

import * as actions from '../actions.js';
import {h} from '../dom.js';
import * as f from '../format.js';
import {resource, store} from '../store.js';
import * as ui from '../ui.js';

const releasesInterval = 5000; // milliseconds
const historyInterval = 10000;

/** Returns one entry for the snapshots that one command has taken, or else for each snapshot. */
function snapshotEntries(histories) {
  const all = histories.flatMap(({volume, data}) => (data?.snapshots ?? []).filter(s => !s.branch).map(s => ({...s, volume})));
  return [...Map.groupBy(all, s => s.label?.id ? `${s.reason} ${s.label.id}` : `${s.volume} ${s.id}`).values()].map(snapshots => ({
    snapshots, time: snapshots.reduce((a, b) => Date.parse(b.time) > Date.parse(a.time) ? b : a).time,
  }));
}

function describeSnapshots(snapshots) {
  const [{reason, label}] = snapshots;
  const kind = label?.release ? `${reason}, data of release ${label.release}` : reason;
  return `${snapshots.map(s => s.volume).join(', ')} (${kind})`;
}

function buttons(project, {release, time}) {
  if (!release) return actions.button(actions.restoreProject(project, time));
  return h('.buttons',
    !release.current && actions.button(actions.rollBack(release)),
    release.data && actions.button(actions.rollBackWithData(release), 'With data'));
}

/** Given one of the project's workloads, the table also has its version in each release. */
export function timeline(project, w) {
  const volumes = f.volumesOf(store.status.workloads.filter(other => f.projectOf(other) === project));
  const histories = volumes.map(v => ({volume: v.name, ...resource(`volumes/${encodeURIComponent(v.name)}/history`, historyInterval)}));

  return ui.loaded(resource(`workloads/${encodeURIComponent(w?.key ?? project)}/releases`, releasesInterval), releases => {
    const entries = [...releases.map(release => ({release, time: release.time})), ...snapshotEntries(histories)]
      .sort((a, b) => Date.parse(b.time) - Date.parse(a.time));
    const version = release => release.versions[f.nameOf(w.key)];

    return [
      h('.stack', histories.filter(({error}) => error).map(({volume, error}) =>
        ui.notice('warn', `The snapshots of ${volume} are not shown: ${error}`))),
      ui.card(`Releases and snapshots of ${project}`, ui.table('releases', entries, [
        ['Time', e => h('time', {title: f.dateTime(e.time)}, f.ago(e.time)), {class: 'fit'}],
        ['Event', ({release}) => release ? [`Release ${release.number} `, release.current && ui.tag('current')] : ui.muted('Snapshot')],
        ['Result', ({release}) => release ? ui.badge(release.outcome) : f.none],
        ['Operator', e => e.release?.operator || f.none],
        ['Commit', e => e.release?.commit ? ui.mono(e.release.commit) : f.none],
        w && ['Version', ({release}) => release && version(release) ? ui.mono(f.short(version(release))) : f.none],
        ['Summary', e => e.release ? f.withLocalTimes(e.release.summary ?? '') : describeSnapshots(e.snapshots), {class: 'text'}],
        ['', e => buttons(project, e), {class: 'number'}],
      ].filter(Boolean), h('.empty', 'No releases or snapshots yet'))),
    ];
  });
}
