// Names, states and quantities as the console displays them.

import {now, store} from './store.js';

export const none = '–';

const restartsMin = 3;
const restartWindow = 15 * 60000;

// A state that is missing here is drawn as unknown, never as healthy.
const tones = {
  good: ['ok', 'ready', 'alive', 'good', 'connected', 'established', 'announced', 'placed', 'routing', 'valid', 'passed'],
  busy: ['starting', 'updating', 'pending', 'reserved', 'requested', 'draining', 'stopping', 'moving', 'leaving', 'info'],
  warn: ['unready', 'unsatisfied', 'waiting', 'suspect', 'degraded', 'behind', 'failover', 'drained', 'warning', 'expiring', 'unstable'],
  bad: ['failed', 'backoff', 'crash-loop', 'held', 'stalled', 'conflict', 'invalid', 'dead', 'unavailable', 'critical',
    'down', 'denied', 'ejected', 'expired', 'revoked'],
  idle: ['ended', 'scheduled', 'stopped', 'unused', 'gone', 'unproven', 'not placed'],
};
const labels = new Map([['ok', 'healthy'], ['held', 'rolled back'], ['ended', 'completed'], ['crash-loop', 'crash loop']]);

export const tone = state => Object.keys(tones).find(name => tones[name].includes(state)) ?? 'unknown';
export const label = state => labels.get(state) ?? state;
export const needsAttention = state => ['bad', 'warn', 'unknown'].includes(tone(state));
export const severity = state => ['bad', 'warn', 'unknown', 'busy', 'good', 'idle'].indexOf(tone(state));

/** Returns a workload's state. One that is up between frequent crashes is unstable, although meshd reports it as ok. */
export function workloadState(w) {
  if (w.state === 'ok' && w.replicas === 0) return 'stopped';
  const recentRestart = e => e.workload === nameOf(w.key) && e.text.includes(' ready after restart') &&
    now() - new Date(e.time) < restartWindow;
  const unstable = ['ok', 'starting'].includes(w.state) && w.instances.some(i => i.restarts >= restartsMin) &&
    store.events.filter(recentRestart).length >= restartsMin;
  return unstable ? 'unstable' : w.state;
}

export const cellState = c => c.revoked ? 'revoked'
  : c.state !== 'alive' || !c.drained ? c.state : c.instances ? 'draining' : 'drained';

export const nameOf = key => key.slice(key.indexOf('.') + 1);
export const typeOf = w => [...new Set([w.key.split('.')[0], w.runtime === 'oci' ? 'container' : w.runtime])].join(' ');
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

/** Lists the instances of workloads, numbered as in `colloid ps`. An unreachable one has lost its number. */
export const instancesOf = workloads => workloads.flatMap(w => w.instances.map((instance, index) =>
  ({...instance, key: w.key, name: nameOf(w.key) + (instance.state === 'unreachable' ? '' : `/${index}`)})));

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

export const cpu = n => n == null ? none : n < 1000 ? `${rounded(n)}m` : count(rounded(n / 1000), 'core');

export function duration(seconds) {
  const [size, unit] = [[86400, 'd'], [3600, 'h'], [60, 'min']].find(([size]) => seconds >= 2 * size) ?? [1, 's'];
  return `${Math.max(0, Math.floor(seconds / size))} ${unit}`;
}

export const ago = time => `${duration((now() - new Date(time)) / 1000)} ago`;

const clockFormat = new Intl.DateTimeFormat('en-GB', {timeStyle: 'medium'});
export const clock = time => clockFormat.format(new Date(time));

/** Returns how long ago the local cell heard from the most silent of some cells. */
export function lastContact(...ids) {
  const ages = ids.map(id => findCell(id)?.heard_seconds ?? -1);
  return ages.includes(-1) ? 'unknown' : ago(store.time - 1000 * Math.max(0, ...ages));
}
