import {h} from '../dom.js';
import * as f from '../format.js';
import {resource, store} from '../store.js';
import * as ui from '../ui.js';

const refreshInterval = 5000; // milliseconds

const time = value => h('time', ui.mono(f.dateTime(value)));
const number = ['Entry', e => h('span.muted', {title: `Hash ${e.hash}`}, e.number), {class: 'fit'}];
const subject = ['Subject', e => ui.workloadLink(e.subject && f.withHostNames(e.subject)), {class: 'fit'}];

const columns = {
  changes: [
    number,
    ['Committed', e => time(e.time), {class: 'fit'}],
    ['Operator', e => h('span', {title: e.key && `Key ${e.key}`}, e.actor), {class: 'fit'}],
    ['Action', e => ui.tag(e.action), {class: 'fit'}],
    subject,
    ['Detail', e => e.detail, {class: 'text'}],
    ['Index', e => e.index, {class: 'number'}],
  ],
  observations: [
    number,
    ['Observed', e => time(e.observed ?? 0), {class: 'fit'}],
    ['Host', e => ui.cellLink(e.actor), {class: 'fit'}],
    ['Kind', e => ui.tag(e.action), {class: 'fit'}],
    subject,
    ['Detail', e => [e.detail, ' ', e.buffered && ui.badge('waiting', 'buffered')], {class: 'text'}],
    ['Committed', e => time(e.time), {class: 'fit'}],
  ],
};

export function audit(tab) {
  const heading = ui.heading('Audit', "The last 1,000 changes and observations in the control plane's ledger");
  if (!store.status.control) {
    return [heading, ui.card('', ui.empty('audit', 'No ledger',
      'The optional control plane records who changed what. Enable it with `colloid cluster control init`.'))];
  }
  const chain = tab === 'observations' ? tab : 'changes';
  const {query} = store.view;
  const matches = e => f.matches(query, f.withHostNames(e.actor), e.action, f.withHostNames(e.subject), e.detail,
    e.buffered && 'buffered');
  const link = (name, title) =>
    h('a', {href: ui.href('audit', name), 'aria-current': name === chain ? 'page' : null}, title);
  return [
    heading,
    h('nav.tabs', link('changes', 'Changes'), link('observations', 'Observations')),
    h('.toolbar', ui.filterInput('Filter by name, action or text')),
    ui.card('', ui.loaded(resource(`audit/${chain}`, refreshInterval), entries =>
      ui.table(chain, entries.filter(matches).reverse(), columns[chain]))),
    ui.note('This page does not verify the ledger. Use `colloid cluster audit export` and `colloid cluster audit verify`.'),
  ];
}
