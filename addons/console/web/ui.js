// Components that several pages share.

import {h} from './dom.js';
import * as f from './format.js';
import {setView, store} from './store.js';

const addressesShown = 3;

const icons = {
  projects: 'M12 3l9 5-9 5-9-5zM3 12l9 5 9-5M3 16l9 5 9-5',
  overview: 'M4 4h6v8H4zM14 4h6v4h-6zM14 12h6v8h-6zM4 16h6v4H4z',
  workloads: 'M12 3l8 4.5v9L12 21l-8-4.5v-9zM4 7.5l8 4.5 8-4.5M12 12v9',
  cells: 'M4 4h16v6H4zM4 14h16v6H4zM7 7h1M7 17h1',
  backups: 'M4 5h16v4H4zM6 9v10h12V9M10 13h4',
  volumes: 'M5 6c0-4 14-4 14 0s-14 4-14 0v12c0 4 14 4 14 0V6M5 12c0 4 14 4 14 0',
  network: 'M9 3h6v5H9zM3 16h6v5H3zM15 16h6v5h-6zM12 8v4M6 16v-4h12v4',
  ingress: 'M12 3a9 9 0 100 18 9 9 0 000-18c-5 5-5 13 0 18 5-5 5-13 0-18M3 12h18',
  events: 'M3 12h4l3-7 4 14 3-7h4',
  audit: 'M6 3h12v18H6zM9 8h6M9 12h6M9 16h3',
  conflicts: 'M12 21v-8L5 5M12 13l7-8M5 10V5h5M19 10V5h-5',
  search: 'M10 4a6 6 0 100 12 6 6 0 000-12M15 15l5 5',
  theme: 'M20 14A8 8 0 1110 4a7 7 0 0010 10',
  alert: 'M12 4l9 16H3zM12 10v4M12 17v.1',
  info: 'M12 3a9 9 0 100 18 9 9 0 000-18M12 11v5M12 8v.1',
  terminal: 'M3 5h18v14H3zM7 10l3 2-3 2M12 15h5',
  keys: 'M3 6h18v12H3zM7 10h.1M12 10h.1M17 10h.1M8 14h8',
};

export const icon = name => h('svg.icon', {viewBox: '0 0 24 24', 'aria-hidden': true}, h('path', {d: icons[name]}));
export const badge = (state, text = f.label(state)) => h('span.badge', {class: f.tone(state)}, text);
export const muted = text => h('span.muted', text);
export const mono = text => h('span.mono', text);
export const tag = text => text && h('span.tag', text);
export const note = text => text && h('.note', prose(text));

/** Renders a message from meshd, with host names for cell IDs, local times, links for workload keys and `commands` as code. */
export const prose = text => f.withHostNames(text).split('`').map((part, i) => i % 2 ? h('code', part)
  : f.withLocalTimes(part).split(/^((?:spread|stateful|wasm|job)\.[\w-]+)/).map((piece, j) => j % 2 ? workloadLink(piece) : piece));

export const href = (...parts) => '#/' + parts.map(encodeURIComponent).join('/');
export const cellLink = id => id ? h('a', {href: href('cells', id)}, f.cellName(id)) : f.none;

export function workloadLink(name, text) {
  const w = f.findWorkload(name);
  return w ? h('a', {href: href('workloads', w.key)}, text ?? f.nameOf(w.key)) : h('span', name ?? f.none);
}

export const volumeLink = v => h('a', {href: href('volumes', v.name)}, v.name);

/** Renders the result of addressesOf. */
export function addressList(addresses, most = addressesShown) {
  const rest = addresses.slice(most).map(address => address.text);
  return !addresses.length ? f.none : h('.lines',
    addresses.slice(0, most).map(({text, url}) => url ? h('a', {href: url, target: '_blank', rel: 'noreferrer'}, text) : mono(text)),
    rest.length > 0 && h('span.muted', {title: rest.join('\n')}, `and ${rest.length} more`));
}

/** Renders the button that shows or masks the environment values of the current page. */
export const revealButton = () => h('button.button', {'data-action': 'reveal', onclick: () => setView({reveal: !store.view.reveal})},
  store.view.reveal ? 'Hide values' : 'Reveal values');

export const heading = (title, subtitle, ...actions) =>
  h('.heading', h('div', h('h1', title), h('p.muted', subtitle)), h('.buttons', actions));

/** Renders links to the tabs of the page at a path. */
export const tabs = (label, path, names, current) => h('nav.tabs', {'aria-label': label},
  [...names].map(name => h('a', {href: href(...path, name), 'aria-current': name === current ? 'page' : null}, name)));

export const card = (title, body, aside) => h('section.card', title && h('header', h('h2', title), aside), body);

export const empty = (symbol, title, text) =>
  h('.empty', icon(symbol), h('h3', title), h('p', text.split('`').map((part, i) => i % 2 ? h('code', part) : part)));

export const notice = (kind, text, hint, details = []) =>
  h('.notice', {class: kind}, icon(kind === 'idle' ? 'info' : 'alert'), h('div', h('div', prose(text)), note(hint),
    details.length > 0 && h('ul.note', details.map(detail => h('li', prose(detail))))));

export const facts = pairs =>
  h('dl.facts', Object.entries(pairs).map(([name, value]) => [h('dt', name), h('dd', value)]));

export const tile = (title, number, unit, pairs, ...rest) => h('section.card.tile', {'data-stage': title},
  h('h2', title), h('div', h('strong', number), ' ', muted(unit)), facts(pairs), rest);

/** Renders the data of a resource once it has arrived. */
export const loaded = ({data, error}, view) =>
  data ? view(data) : error ? notice('bad', error) : h('.empty', {'aria-busy': true}, 'Loading…');

export const filterInput = placeholder => h('label.filter', icon('search'), h('input', {
  type: 'search', placeholder, 'aria-label': placeholder, value: store.view.query ?? '',
  oninput: event => setView({query: event.target.value, pages: {}}),
}), h('kbd', '/'));

/** Draws one segment per state, and leaves a gap if there are fewer states than size. */
export function stateBar(states, size = 0) {
  const groups = [...Map.groupBy(states, state => state)].sort(([a], [b]) => f.severity(b) - f.severity(a));
  const title = groups.map(([state, list]) => `${list.length} ${f.label(state)}`).join(', ') || 'none';
  return h('.bar', {role: 'img', title},
    groups.map(([state, list]) => h('i', {class: f.tone(state), style: `flex: ${list.length}`})),
    size > states.length && h('span', {style: `flex: ${size - states.length}`}));
}

export function meter(percent, name) {
  const level = percent >= 90 ? 'bad' : percent >= 75 ? 'warn' : 'accent';
  return h('.meter', name && muted(name),
    h('.bar', percent != null && h('i', {class: level, style: `width: ${percent}%`})),
    h('span', percent == null ? f.none : `${percent}%`));
}

function tableCell([title, content, options], row) {
  const value = content(row);
  return h('td', {class: options?.class, 'data-label': title || null, 'data-empty': value === f.none}, h('div', value));
}

/** Identifies a row, so that its buttons keep the focus, and their target, when other rows come and go. */
const identityOf = row => row.id ?? row.name ?? row.key ?? row.sequence ?? row.hash ?? row.time ?? row.cell;

/**
 * Renders a paginated table. A column is [title, row => content, options]. The options are a class and, to make the
 * column sortable, sort: row => number or text. The name must be unique on its page.
 */
export function table(name, rows, columns, whenEmpty = h('.empty', `No ${name}`), rowsPerPage = 50) {
  if (!rows.length) return whenEmpty;
  const {sorted, descending, pages} = store.view;
  const value = columns.find(([title]) => title === sorted)?.[2]?.sort;
  if (value) {
    const order = (a, b) => typeof a === 'string' ? f.compare(a, b) : b - a;
    rows = rows.toSorted((a, b) => order(value(a), value(b)) * (descending ? -1 : 1));
  }
  const header = ([title, , options = {}]) => h('th', {scope: 'col', class: options.class}, !options.sort ? title
    : h('button', {onclick: () => setView({sorted: title, descending: title === sorted && !descending})},
      title, title === sorted && (descending ? ' ↑' : ' ↓')));

  const last = Math.ceil(rows.length / rowsPerPage) - 1;
  const page = Math.min(pages?.[name] ?? 0, last);
  const first = page * rowsPerPage;
  const shown = rows.slice(first, first + rowsPerPage);
  const turn = (text, to) =>
    h('button.button', {disabled: to < 0 || to > last, onclick: () => setView({pages: {...pages, [name]: to}})}, text);
  return [
    h('.scroll', h('table', {'aria-label': name}, h('thead', h('tr', columns.map(header))), h('tbody', shown.map(row =>
      h('tr', {key: identityOf(row)}, columns.map(column => tableCell(column, row))))))),
    last > 0 && h('footer', muted(`${first + 1}–${first + shown.length} of ${rows.length}`),
      h('.buttons', turn('Previous', page - 1), turn('Next', page + 1))),
  ];
}

export function instanceTable(instances) {
  const id = i => [i.key, i.cell, i.slot, i.digest].join();
  const usage = new Map(store.usage.map(u => [id(u), u]));
  const address = i => f.publishedPorts(i).join(' ') || f.none;
  return table('instances', instances.map(i => ({...usage.get(id(i)), ...i})), [
    ['Instance', i => workloadLink(i.key, i.name), {sort: i => i.name}],
    ['State', i => [badge(i.state), note(i.reason)], {sort: i => -f.severity(i.state)}],
    ['Host', i => cellLink(i.cell)],
    ['Version', i => mono(f.short(i.digest))],
    ['Address', i => mono(address(i))],
    ['Restarts', i => i.restarts, {class: 'number', sort: i => i.restarts}],
    ['Stops', i => i.stops ?? 0, {class: 'number', sort: i => i.stops ?? 0}],
    ['CPU', i => f.cpu(i.millicores), {class: 'number', sort: i => i.millicores ?? -1}],
    ['Memory', i => f.bytes(i.memory_bytes), {class: 'number', sort: i => i.memory_bytes ?? -1}],
    ['Last contact', i => muted(f.lastContact(i.cell)), {class: 'number'}],
  ]);
}

export const eventTable = (events, whenEmpty) => table('events', events.toReversed(), [
  ['Time', e => h('time', {title: f.dateTime(e.time)}, mono(f.clock(e.time)), ' ', muted(f.ago(e.time))), {class: 'fit'}],
  ['Workload', e => workloadLink(e.workload), {class: 'fit'}],
  ['Host', e => cellLink(e.cell), {class: 'fit'}],
  ['Event', e => prose(e.text), {class: 'text'}],
], whenEmpty);

/** Renders numbered lines, highlighting those for which marked returns true. */
export const source = (text, marked = () => false) =>
  h('pre.source', text.trimEnd().split('\n').map(line => h(marked(line) ? 'mark' : 'span', line)));
