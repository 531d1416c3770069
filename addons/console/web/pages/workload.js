import * as actions from '../actions.js';
import {usageCharts} from '../chart.js';
import {h} from '../dom.js';
import * as f from '../format.js';
import {now, resource, store} from '../store.js';
import * as ui from '../ui.js';
import {logs} from './logs.js';
import {terminal} from './terminal.js';
import {timeline} from './timeline.js';

const tabs = new Map(Object.entries({
  summary, logs: w => logs(w.key), terminal, placement, releases: w => timeline(f.projectOf(w), w), definition, events,
}));

const details = w => resource(`workloads/${encodeURIComponent(w.key)}`);
const eventsOf = w => store.events.filter(e => e.workload === f.nameOf(w.key));
const cellsOf = instances => [...new Set(instances.map(i => i.cell))];
const cellList = ids => ids.length > 3 ? f.count(ids.length, 'host') : ids.map(f.cellName).sort().join(', ');
const version = digest => ui.mono(f.short(digest));

export function workload(key, tab = 'summary') {
  const w = f.findWorkload(key);
  if (!w) return ui.card('', ui.empty('workloads', 'Workload not found', `${key} does not exist, or was deleted.`));
  return [
    ui.heading([f.nameOf(w.key), ui.badge(f.workloadState(w))],
      [ui.tag(f.typeOf(w)), w.project && h('a.tag', {href: ui.href('projects', w.project)}, w.project), ui.mono(w.image.replace(/(@sha256:\w{12})\w+/, '$1'))],
      actions.forWorkload(w).map(action => actions.button(action))),
    ui.tabs('Workload', ['workloads', w.key], tabs.keys(), tab),
    h('.stack', w.reason && ui.notice(f.tone(w.state), w.reason),
      f.groupAlarms(f.alarmsOf(w)).map(a => ui.notice(f.tone(a.severity), a.text, a.hint, a.consequences))),
    (tabs.get(tab) ?? summary)(w),
  ];
}

function summary(w) {
  return ui.loaded(details(w), ({values, runs: history, denials = {}}) => {
    const measured = `Total of ${f.count(store.usage.filter(u => u.key === w.key).length, 'instance')}`;
    const caption = (limit, format) => limit ? `${measured} · limit ${format(limit)} each` : measured;
    return [
      h('.columns', desired(w, values), accepted(w, denials), observed(w)),
      w.key.startsWith('job.') ? runs(w, values[0], history) : rollout(w),
      connections(w),
      usageCharts(w.key, caption(values[0].millicores, f.cores), caption(values[0].memory_mib * 2 ** 20, f.bytes)),
      ui.card('Instances', ui.instanceTable(f.instancesOf([w]))),
      h('.stack', w.notes?.map(text => ui.notice('idle', text))),
    ];
  });
}

function connections(w) {
  const addresses = f.addressesOf(w);
  const volumes = f.volumesOf([w]);
  return addresses.length + volumes.length > 0 && h('.columns',
    addresses.length > 0 && ui.card('URLs', h('.inset', ui.addressList(addresses, 10))),
    volumes.length > 0 && ui.card('Volumes', h('.inset.lines', volumes.map(v =>
      h('div', ui.volumeLink(v), ' ', ui.badge(v.state), ' ', ui.muted(`at risk: ${f.atRisk(v)}`))))));
}

/** The operator's specification. Writes carry no timestamp, so the age comes from the local event log. */
function desired(w, values) {
  const applied = eventsOf(w).findLast(e => e.text.startsWith('applied'));
  const [{every_cell: everyCell, replicas}] = values;
  const [number, unit] = values.length > 1 ? [values.length, 'conflicting values']
    : everyCell ? [1, 'replica on every host'] : [replicas, replicas === 1 ? 'replica' : 'replicas'];
  return ui.tile('Desired', number, unit, {
    Version: values.length > 1 ? h('a', {href: ui.href('conflicts')}, 'Resolve the conflict') : version(w.wanted ?? w.digest),
    Source: `applied on ${cellList(cellsOf(values))}`,
    Received: applied ? f.ago(applied.time) : 'before the event log begins',
  });
}

/** The replicas of the effective version that their assigned hosts have accepted, whether or not they are ready. */
function accepted(w, denials) {
  const placed = w.instances.filter(i => i.placed && i.digest === w.digest && i.state !== 'pending');
  const refusing = Object.keys(denials);
  const hosts = [...new Set([...cellsOf(placed), ...refusing])];
  return ui.tile('Accepted', placed.length, `of ${w.replicas} accepted by a host`, {
    Version: [version(w.digest), w.wanted && ' (rolled back)'],
    Source: hosts.length ? `host policy on ${cellList(hosts)}` : `placement on ${f.cellName(store.status.cell.id)}`,
    'Last contact': f.lastContact(...hosts),
  }, refusing.length > 0 &&
    h('a', {href: ui.href('workloads', w.key, 'placement')}, ui.badge('denied', `denied by ${f.count(refusing.length, 'host')}`)));
}

function observed(w) {
  const hosts = cellsOf(w.instances);
  const unknown = w.instances.filter(i => f.tone(i.state) === 'unknown').length;
  return ui.tile('Observed', w.serving, unknown ? `ready, ${unknown} unknown` : 'ready', {
    Version: ui.mono([...new Set(w.instances.map(i => f.short(i.digest)))].join(', ') || f.none),
    Source: hosts.length ? `runnerd on ${cellList(hosts)}` : 'no host reports an instance',
    'Last contact': hosts.length ? f.lastContact(...hosts) : f.none,
  });
}

function rollout(w) {
  const current = w.instances.filter(i => i.placed || i.state !== 'unreachable');
  const byVersion = new Map([[w.digest, []], ...Map.groupBy(current, i => i.digest)]);
  const rows = [...byVersion].map(([digest, instances]) => [
    h('span', version(digest), ' ', ui.tag(digest === w.digest ? 'target' : 'outgoing')),
    ui.stateBar(instances.map(i => i.state), w.replicas),
    ui.muted(`${instances.filter(i => i.state === 'ready').length} ready`),
  ]);
  return ui.card('Rollout', h('.rollout', rows), ui.muted(`${w.ready} of ${w.replicas} up to date and ready`));
}

function runs(w, job, history = []) {
  const exit = eventsOf(w).findLast(e => e.text.includes(' exited'));
  const next = job.next_run * 1000;
  const outcome = ({result}) => result === 'active' ? result : result.startsWith('failed') ? 'failed'
    : result.startsWith('ended') ? 'succeeded' : 'unknown';
  const refusal = job.sealed ? 'A job with secrets or files runs now only with `colloid run -f FILE NAME`'
    : history[0]?.result === 'active' && 'A run is in progress';
  return ui.card('Runs', [
    h('.inset', ui.facts({
      Schedule: job.schedule ? [ui.mono(job.schedule), ' ', ui.muted(job.time_zone ?? 'UTC')] : 'none: the job runs once',
      ...job.schedule && {'Next run': job.replicas && next ? `${f.dateTime(next)}, in ${f.duration((next - now()) / 1000)}` : 'none'},
      'Last exit': exit ? `${f.ago(exit.time)}: ${exit.text}` : 'none in the event log',
    })),
    job.schedule && ui.table('runs', history, [
      ['Started', run => h('time', ui.mono(f.dateTime(run.started).slice(0, -3)), ' ', ui.muted(f.ago(run.started)))],
      ['Result', run => ui.badge(outcome(run), f.withLocalTimes(run.result))],
    ]),
  ], h('.buttons', h('a', {href: ui.href('workloads', w.key, 'logs')}, 'Logs'),
    job.schedule ? refusal ? ui.note(refusal) : actions.button(actions.runNow(w), 'Run now')
      : actions.button(actions.restart(w), 'Run again')));
}

function placement(w) {
  return ui.loaded(details(w), ({ranking, admission, denials = {}}) => [
    ui.card('Hosts in order of preference', ui.table('hosts', ranking, [
      ['Rank', r => ranking.indexOf(r) + 1, {class: 'fit'}],
      ['Host', r => ui.cellLink(r.cell)],
      ['Decision', r => ui.badge(denials[r.cell] ? 'denied' : r.placed ? 'placed' : 'not placed')],
      ['Reason', r => ui.prose(denials[r.cell] ?? r.reason), {class: 'text'}],
      ['Instance', r => r.instance ?? f.none, {class: 'text'}],
    ])),
    admission && ui.card('Admission checks', ui.table('checks', admission, [
      ['Check', check => check.name],
      ['Result', check => ui.badge(check.passed ? 'passed' : 'failed')],
      ['Detail', check => check.detail, {class: 'text'}],
    ])),
  ]);
}

function definition(w) {
  const shown = store.view.reveal ? resource(`workloads/${encodeURIComponent(w.key)}?reveal=true`) : details(w);
  return ui.loaded(shown, ({values}) => values.map(value =>
    ui.card(`Applied on ${f.cellName(value.cell)}`, ui.source(value.deleted ? '# deleted' : value.text),
      value.variables && ui.revealButton())));
}

function events(w) {
  return ui.card('', ui.eventTable(eventsOf(w)));
}
