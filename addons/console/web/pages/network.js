import {h} from '../dom.js';
import * as f from '../format.js';
import {store} from '../store.js';
import * as ui from '../ui.js';

export function network() {
  const {vips = [], bgp, cluster_network: overlay} = store.status;
  const local = ui.muted(`From ${f.cellName(store.status.cell.id)}`);
  return [
    ui.heading('Network', 'Virtual IPs for outside clients, and the network between containers'),
    ui.card('Virtual IPs', vipTable(vips)),
    bgp && ui.card('BGP sessions', ui.table('sessions', bgp, [
      ['Router', s => ui.mono(s.peer)],
      ['State', s => [ui.badge(s.established ? 'established' : 'down'), ui.note(s.problem)]],
      ['BFD', s => s.bfd ?? 'off'],
    ]), local),
    overlay && ui.card(['Tunnels', ui.tag(`${overlay.tunnel} · ${overlay.driver}`)], ui.table('tunnels', overlay.peers ?? [], [
      ['Host', p => ui.cellLink(p.cell)],
      ['Subnet', p => ui.mono(p.subnet)],
      ['Path', p => p.relay ? `relayed by ${f.cellName(p.relay)}` : p.path],
      ['MTU', p => p.mtu, {class: 'number'}],
      ['Last handshake', p => p.handshake_seconds < 0 ? f.none : f.ago(store.time - 1000 * p.handshake_seconds), {class: 'number'}],
    ]), local),
    overlay && ui.card('Services', ui.table('services', (overlay.services ?? []).filter(s => f.matches(store.view.query, s.name)), [
      ['Name', s => ui.workloadLink(s.name)],
      ['Addresses', s => h('.list', s.addresses?.map(ui.mono))],
      ['Networks', s => s.networks?.map(ui.tag)],
      ['Backends', s => s.backends?.length ?? 0, {class: 'number'}],
    ]), ui.filterInput('Filter services')),
  ];
}

function vipState({vip, backends}) {
  if (!vip.owner) return ui.badge('down', 'not announced');
  if (!backends) return ui.badge('down', 'no backends');
  return ui.badge(f.findCell(vip.owner)?.state === 'alive' ? 'announced' : 'unknown');
}

const vipTable = vips => ui.table('virtual IPs', vips.flatMap(vip => (vip.ports ?? []).map(port => ({...port, vip}))), [
  ['Address', p => ui.mono(p.address)],
  ['State', p => [vipState(p), p.vip.problems?.map(ui.note)]],
  ['Target', p => [ui.workloadLink(p.workload), ui.muted(`:${p.target}`)]],
  ['Owner', p => ui.cellLink(p.vip.owner)],
  ['Mode', p => ui.muted(`${p.vip.mode} · ${p.path}`)],
  ['Gateways', p => p.vip.gateways?.length ?? 0, {class: 'number'}],
  ['Backends', p => p.backends, {class: 'number'}],
], ui.empty('network', 'No virtual IPs', 'Add `vip ADDRESS:PORT` to a workload for an address that survives a failure.'));
