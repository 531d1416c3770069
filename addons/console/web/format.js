// Names, states and quantities as the console displays them.

import {now, store} from './store.js';

export const none = '–';

// A state that is missing here is drawn as unknown, never as healthy.
const tones = {
  good: ['ok', 'ready', 'alive', 'good', 'connected', 'established', 'announced', 'placed', 'routing', 'valid', 'passed',
    'succeeded'],
  busy: ['starting', 'updating', 'pending', 'reserved', 'requested', 'draining', 'stopping', 'moving', 'leaving', 'info', 'active',
    'restoring'],
  warn: ['unready', 'unsatisfied', 'waiting', 'suspect', 'degraded', 'behind', 'failover', 'drained', 'warning', 'expiring', 'unstable',
    'retrying'],
  bad: ['failed', 'backoff', 'crash-loop', 'held', 'stalled', 'conflict', 'invalid', 'dead', 'unavailable', 'critical',
    'damaged', 'down', 'paused', 'denied', 'ejected', 'expired', 'revoked', 'route-failed'],
  idle: ['ended', 'scheduled', 'stopped', 'unused', 'gone', 'unproven', 'not placed'],
};
const labels = new Map([['ok', 'healthy'], ['held', 'rolled back'], ['ended', 'completed'], ['crash-loop', 'crash loop'],
  ['route-failed', 'route failed']]);

export const tone = state => Object.keys(tones).find(name => tones[name].includes(state)) ?? 'unknown';
export const label = state => labels.get(state) ?? state;
export const needsAttention = state => ['bad', 'warn', 'unknown'].includes(tone(state));
export const severity = state => ['bad', 'warn', 'unknown', 'busy', 'good', 'idle'].indexOf(tone(state));

/** Returns the alarms about a workload, or about something that it depends on. */
export const alarmsOf = w => (store.status.alarms ?? []).filter(a => a.workload === w.key || a.affects?.includes(w.key));

/** Puts alarms below their causes, the most urgent first. A cause gets the severity of its worst consequence. */
export function groupAlarms(alarms) {
  const causeOf = a => a.consequence && store.status.alarms.find(b => b.group === a.group && !b.consequence) || a;
  const byUrgency = (a, b) => severity(a.severity) - severity(b.severity);
  return [...Map.groupBy(alarms, causeOf)].map(([cause, members]) => ({
    ...cause,
    severity: [cause, ...members].sort(byUrgency)[0].severity,
    consequences: members.filter(a => a !== cause).sort(byUrgency).map(a => a.text),
  })).sort(byUrgency);
}

/** Returns a workload's state. One that is up between frequent crashes is unstable, although meshd reports it as ok. */
export function workloadState(w) {
  if (w.state === 'ok' && w.replicas === 0 || w.state === 'scheduled' && w.stopped) return 'stopped';
  const unstable = ['ok', 'starting'].includes(w.state) && w.instances.some(i => i.restarts > 0) &&
    alarmsOf(w).some(a => a.code === 'workload-unavailable');
  return unstable ? 'unstable' : w.state;
}

export const cellState = c => c.revoked ? 'revoked'
  : c.state !== 'alive' || !c.drained ? c.state : c.instances ? 'draining' : 'drained';

export const nameOf = key => key.slice(key.indexOf('.') + 1);
export const projectOf = w => w.project ?? nameOf(w.key);
export const serviceName = (project, name) => name.startsWith(`${project}-`) ? name.slice(project.length + 1) : name;
export const typeOf = w => (w.runtime === 'oci' ? 'container' : w.runtime) + (w.key.startsWith('job.') ? ' job' : '');
export const short = digest => digest.slice(0, 8);
export const shortImage = image => image.replace(/@sha256:\w+$/, '').split('/').at(-1);
export const compare = new Intl.Collator('en', {numeric: true}).compare;

export const findCell = id => store.status.cells.find(c => c.id === id);
export const findWorkload = name => store.status.workloads.find(w => w.key === name || nameOf(w.key) === name);
export const withHostNames = (text = '') => text.replace(/\b[0-9a-f]{16}\b/g, cellName);
export const members = () => store.status.cells.filter(c => c.state !== 'gone')
  .sort((a, b) => compare(a.hostname ?? a.id, b.hostname ?? b.id));

/** Returns a name that the CLI accepts: the host name if it is unique, and otherwise an ID prefix. */
export function cellName(id) {
  const name = findCell(id)?.hostname;
  return name && !store.status.cells.some(c => c.hostname === name && c.id !== id && c.state !== 'gone') ? name : short(id);
}

/** Lists the instances of workloads, named as in `colloid ps`. */
export const instancesOf = workloads => workloads.flatMap(w => w.instances.map(instance => {
  const sharesNumber = w.every_cell && w.instances.some(i => i.slot === instance.slot && i.cell !== instance.cell);
  return {...instance, key: w.key, name: nameOf(w.key) + (sharesNumber ? `@${cellName(instance.cell)}` : `/${instance.slot}`)};
}));

export const count = (n, noun) => `${n} ${noun}${n === 1 ? '' : 's'}`;
export const matches = (query = '', ...texts) =>
  query.toLowerCase().split(/\s+/).every(word => texts.join(' ').toLowerCase().includes(word));

/** Adds up one field. It returns null if no item has a value. */
export const total = (items, field) => items.reduce((sum, item) => item[field] == null ? sum : sum + item[field], null);

const rounded = n => Number(n.toFixed(n < 100 ? 1 : 0));

export function bytes(n) {
  if (n == null) return none;
  const power = Math.min(4, Math.floor(Math.log2(Math.max(1, n)) / 10));
  return `${rounded(n / 1024 ** power)} ${['B', 'KiB', 'MiB', 'GiB', 'TiB'][power]}`;
}

/** Formats millicores as `docker stats` does: 100% is one core. */
export const cpu = n => n == null ? none : `${rounded(n / 10)}%`;
export const cores = millicores => millicores == null ? none : count(millicores / 1000, 'core');
export const number = n => n == null ? none : n < 10000 ? String(rounded(n)) : `${rounded(n / 1000)}k`;
export const milliseconds = n => n == null ? none : n < 1000 ? `${rounded(n)} ms` : `${rounded(n / 1000)} s`;

export function duration(seconds) {
  const [size, unit] = [[86400, 'd'], [3600, 'h'], [60, 'min']].find(([size]) => seconds >= 2 * size) ?? [1, 's'];
  return `${Math.max(0, Math.floor(seconds / size))} ${unit}`;
}

export const age = time => duration((now() - new Date(time)) / 1000);
export const ago = time => `${age(time)} ago`;
export const sentence = text => `${text[0].toUpperCase()}${text.slice(1)}.`;

const dateFormat = new Intl.DateTimeFormat('sv', {dateStyle: 'short', timeStyle: 'medium'}); // ISO 8601 order
export const dateTime = time => dateFormat.format(new Date(time));

/** Rewrites the times in a message, so that a page has only the browser's time zone. A command in it stays as it is. */
export const withLocalTimes = text => text.replace(/`[^`]*`|\b\d{4}-\d\d-\d\d[T ]\d\d:[\d:.]+(?:Z| UTC|[+-]\d\d:\d\d)/g,
  found => Date.parse(found) && !found.startsWith('`') ? dateTime(found) : found);

const clockFormat = new Intl.DateTimeFormat('en-GB', {timeStyle: 'medium'});
export const clock = time => clockFormat.format(new Date(time));

/** Returns how long ago the local cell heard from the most silent of some cells. */
export function lastContact(...ids) {
  const ages = ids.map(id => findCell(id)?.heard_seconds ?? -1);
  return ages.includes(-1) ? 'unknown' : ago(store.time - 1000 * Math.max(0, ...ages));
}

const mounts = (w, v) => w.volume_group === v.name.replace(/-\d+$/, '');

export const volumesOf = workloads => (store.status.volumes ?? []).filter(v => workloads.some(w => mounts(w, v)));

/** Returns the keys of a volume's workloads. meshd lists only those that need it now, which leaves out stopped ones. */
export const usersOf = v =>
  [...new Set([...v.workloads ?? [], ...store.status.workloads.filter(w => w.stopped && mounts(w, v)).map(w => w.key)])];

/** Returns what the loss of its owner would cost a volume, by the rules of `colloid volumes`. */
export function atRisk(v) {
  const replicas = v.replicas ?? [];
  if (v.replication === 'sync') {
    const voters = replicas.filter(r => r.voter);
    if (voters.length < 2) return 'everything';
    return voters.length > 2 || voters.every(r => r.current) ? 'unsynced writes, about 5 s' : 'recent writes';
  }
  if (!v.at_risk?.from || replicas.length < 2) return 'everything';
  return `${duration(Math.round((new Date(v.at_risk.to) - new Date(v.at_risk.from)) / 1000))} of writes`;
}

export const describeLoss = ({from, to, unfenced}) =>
  `A failover lost any writes ${from ? `between ${dateTime(from)} and` : 'before'} ${dateTime(to)}` +
  `${unfenced ? ', and any that the previous owner accepted later' : ''}.`;

/** Returns the port that a URL needs, such as ":8443". It is empty if an edge listens on the scheme's own. */
function edgePort(scheme) {
  const ports = store.status.ingress.edges?.flatMap(edge => edge[scheme] ?? []).map(address => address.split(':').at(-1)) ?? [];
  return !ports.length || ports.includes(scheme === 'http' ? '80' : '443') ? '' : `:${ports[0]}`;
}

/** Lists the published ports of an instance, each with the address on which it answers. */
export const publishedPorts = i => (i.ports ?? []).flatMap((port, n) => {
  const address = i.bound_to?.[n] || i.address;
  return port && address ? `${address.includes(':') ? `[${address}]` : address}:${port}` : [];
});

/** Lists where clients reach a workload: its routes, VIPs and published ports. Only a route is known to have a URL. */
export function addressesOf(w) {
  const routes = (store.status.ingress?.routes ?? []).filter(route => route.workload === nameOf(w.key)).map(route => {
    const scheme = route.tls === 'none' ? 'http' : 'https';
    const text = `${scheme}://${route.host}${edgePort(scheme)}${route.path ?? ''}`;
    return {text, url: !route.host.includes('*') && text};
  });
  const vips = (store.status.vips ?? []).flatMap(vip => vip.ports ?? [])
    .filter(port => [w.key, nameOf(w.key)].includes(port.workload)).map(port => port.address);
  const published = w.instances.filter(i => i.state === 'ready').flatMap(publishedPorts);
  return [...routes, ...[...new Set([...vips, ...published])].map(text => ({text}))];
}
