// A project's page.

import * as actions from '../actions.js';
import {trafficCharts} from '../chart.js';
import {h} from '../dom.js';
import * as f from '../format.js';
import {resource, store} from '../store.js';
import * as ui from '../ui.js';
import {logs} from './logs.js';
import {addressesOf, backupAge, hostLinks, servicesOf, stateBadge} from './projects.js';
import {timeline} from './timeline.js';

const definitionInterval = 10000; // milliseconds
const outagesPerPage = 10;

const tabs = new Map(Object.entries({summary, logs: p => logs(p.name, true), releases: p => timeline(p.name)}));

export function project(name, tab = 'summary') {
  const p = store.projects.find(p => p.name === name);
  if (!p) return ui.card('', ui.empty('projects', 'Project not found', `${name} does not exist, or was deleted.`));

  const members = servicesOf(p);
  const alarms = f.groupAlarms(new Set(members.flatMap(f.alarmsOf)));
  const addresses = addressesOf(p);
  return [
    ui.heading([name, stateBadge(p)], [p.release && ui.tag(`Release ${p.release}`), addresses.length > 0 && ui.addressList(addresses)],
      actions.forProject(name, members).map(action => actions.button(action))),
    ui.tabs('Project', ['projects', name], tabs.keys(), tab),
    h('.stack', alarms.map(a => ui.notice(f.tone(a.severity), a.text, a.hint, a.consequences))),
    (tabs.get(tab) ?? summary)(p),
  ];
}

function summary(p) {
  const hasRoute = store.status.ingress?.routes?.some(route => route.project === p.name);
  return [hasRoute && trafficCharts(p.name), services(p), volumes(p), updates(p), hasRoute && outages(p)];
}

function services(p) {
  const link = name => ui.workloadLink(name, f.serviceName(p.name, name));
  const isJob = w => w.key.startsWith('job.');
  const usage = (w, field) => f.total(store.usage.filter(u => u.key === w.key), field);
  const dependencies = w => {
    const {data, error} = resource(`workloads/${encodeURIComponent(w.key)}`, definitionInterval);
    if (!data) return ui.muted(error ? 'unknown' : '…');
    const names = data.values[0].depends_on;
    return names ? h('.list', names.map(link)) : f.none;
  };

  return ui.card('Services', ui.table('services', servicesOf(p).sort((a, b) => isJob(a) - isJob(b)), [
    ['Service', w => [link(f.nameOf(w.key)), h('.note', {title: w.image}, isJob(w) && 'job · ', f.shortImage(w.image))], {class: 'name'}],
    ['State', w => [ui.badge(f.workloadState(w)), ui.note(w.reason), w.notes?.map(ui.note)], {class: 'text'}],
    ['Ready', w => isJob(w) ? f.none : `${w.serving} of ${w.replicas}`],
    ['Depends on', dependencies],
    ['Host', w => hostLinks([...new Set(w.instances.filter(i => i.state !== 'unreachable').map(i => i.cell))])],
    ['CPU', w => f.cpu(usage(w, 'millicores')), {class: 'number'}],
    ['Memory', w => f.bytes(usage(w, 'memory_bytes')), {class: 'number'}],
  ]));
}

function volumes(p) {
  const list = f.volumesOf(servicesOf(p));
  return list.length > 0 && ui.card('Volumes', ui.table('volumes', list, [
    ['Volume', ui.volumeLink, {class: 'name'}],
    ['State', v => ui.badge(v.state)],
    ['Host', v => ui.cellLink(v.owner)],
    ['Lost if the host fails', f.atRisk],
    ['Last backup', v => backupAge(v.last_backup)],
    ['Size', v => f.bytes(v.bytes), {class: 'number'}],
  ]));
}

function updates(p) {
  const note = store.status.updates?.find(note => note.project === p.name);
  const result = ({problem}) => problem
    ? [ui.badge('failed', problem.way_back ? 'failed in production' : 'kept the old images'), ui.note(problem.text)]
    : ui.badge('ok', 'no problem');

  return Boolean(note) && ui.card('Updates', ui.table('updates', [note], [
    ['Schedule', note => note.nightly ? 'Every night' : 'By hand'],
    ['Last run', note => h('time', ui.mono(f.dateTime(note.checked)), ' ', ui.muted(f.ago(note.checked)))],
    ['Result', result, {class: 'text'}],
  ]));
}

/** Lists the outages together with the periods in which the answering host could not have seen one. */
function outages(p) {
  const witness = f.cellName(store.status.cell.id);
  const blindSpot = ({from, to}) => ({start: from, end: to, cause: `${witness} was not watching, and may have missed an outage`});
  const seconds = o => Math.max(1, Math.round((Date.parse(o.end) - Date.parse(o.start)) / 1000));

  return ui.card('Outages', ui.loaded(resource(`projects/${encodeURIComponent(p.name)}/outages`), ({outages = [], unwatched = []}) => {
    const rows = [...outages, ...unwatched.map(blindSpot)].sort((a, b) => Date.parse(b.start) - Date.parse(a.start));
    return ui.table('outages', rows, [
      ['Start', o => h('time', ui.mono(f.dateTime(o.start)), ' ', ui.muted(f.ago(o.start))), {class: 'fit'}],
      ['Duration', o => o.end ? f.duration(seconds(o)) : ui.badge('down', 'ongoing')],
      ['Route', o => o.route ?? f.none],
      ['Cause', o => o.route ? ui.prose(o.cause) : ui.muted(o.cause), {class: 'text'}],
    ], h('.empty', 'No outages'), outagesPerPage);
  }), ui.muted(`Last 30 days, as seen by ${witness}`));
}
