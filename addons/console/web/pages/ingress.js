import {h} from '../dom.js';
import * as f from '../format.js';
import {now, store} from '../store.js';
import * as ui from '../ui.js';

export function ingress() {
  const edges = store.status.ingress?.edges ?? [];
  const routes = store.status.ingress?.routes ?? [];
  // Each edge probes endpoints and holds certificates itself, so a route has one row per edge.
  const rows = routes.filter(r => f.matches(store.view.query, r.host, r.path, r.workload)).flatMap(route =>
    route.edges ? Object.entries(route.edges).map(([edge, report]) => ({...route, edge, report})) : [route]);
  return [
    ui.heading('Ingress', 'HTTP routes and certificates, as each edge observes them'),
    routes.length ? ui.card('Routes', ui.table('matching routes', rows, [
      ['Route', r => h('b', r.host, r.path)],
      ['Target', r => [ui.workloadLink(r.workload), ui.muted(`:${r.port}`)]],
      ['Edge', r => ui.cellLink(r.edge)],
      ['Endpoints', endpoints],
      ['Requests', held],
      ['TLS', r => ui.muted(r.tls)],
      ['Certificate', r => [certificate(r), ui.note(r.report?.error)]],
    ]), ui.filterInput('Filter routes'))
      : ui.card('Routes', ui.empty('ingress', 'No routes', 'Add `ingress example.com port=80 tls=acme` to a workload.')),
    ui.card('Edges', ui.table('edges', edges, [
      ['Host', e => ui.cellLink(e.cell)],
      ['State', e => [ui.badge(!e.up ? 'down' : e.stopping ? 'draining' : e.problem ? 'degraded' : 'ok'), ui.note(e.problem)]],
      ['HTTP', e => ui.mono(e.http?.join(', ') ?? f.none)],
      ['HTTPS', e => ui.mono(e.https?.join(', ') ?? f.none)],
      ['Last contact', e => ui.muted(f.lastContact(e.cell)), {class: 'number'}],
    ], ui.empty('cells', 'No edges', "Run `colloid cluster policy add edged 'listen https :443'`."))),
  ];
}

function endpoints({endpoints, report}) {
  if (!report) return ui.badge('down', 'no edge is up');
  if (!endpoints?.length) return ui.badge('down', 'none');
  return h('.list', [...Map.groupBy(endpoints, e => report.states?.[e.id] ?? 'unknown')].map(([state, list]) =>
    h('span', {title: list.map(e => f.cellName(e.cell)).join(', ')}, ui.badge(state, `${list.length} ${state}`))));
}

function held({report}) {
  return report?.held ? ui.badge('waiting', `${report.held} waiting`) : f.none;
}

function certificate({tls, report}) {
  if (tls === 'none' || !report) return f.none;
  if (!report.expires) return ui.badge(report.error ? 'failed' : 'pending');
  const seconds = (new Date(report.expires) - now()) / 1000;
  return seconds <= 0 ? ui.badge('expired') : ui.badge(report.error ? 'expiring' : 'valid', `valid for ${f.duration(seconds)}`);
}
