// The command palette and keyboard shortcuts.

import * as actions from './actions.js';
import {h, render} from './dom.js';
import * as f from './format.js';
import {servicesOf} from './pages/projects.js';
import {pages} from './routes.js';
import {store} from './store.js';
import {href, icon, muted} from './ui.js';

const resultsMax = 40;

export function toggleTheme() {
  const root = document.documentElement.dataset;
  const dark = root.theme ? root.theme === 'dark' : matchMedia('(prefers-color-scheme: dark)').matches;
  localStorage.theme = root.theme = dark ? 'light' : 'dark';
}

function commands() {
  const link = (kind, title, ...path) => ({kind, title, run: () => location.assign(href(...path))});
  const {workloads} = store.status;
  const volumes = store.status.volumes ?? [];
  const changes = store.readOnly ? [] : [
    actions.approve(),
    actions.backUp(),
    ...store.projects.flatMap(p => actions.forProject(p.name, servicesOf(p))),
    ...workloads.flatMap(w => actions.forWorkload(w)),
    ...volumes.map(actions.snapshot),
    ...f.members().map(actions.drainOrUncordon),
  ];
  // These need a release or a snapshot, so they open the page that lists those.
  const choices = store.readOnly ? [] : [
    ...store.projects.flatMap(p => ['Roll back', 'Restore'].map(verb => link('Action', `${verb} project ${p.name}…`, 'projects', p.name, 'releases'))),
    ...workloads.filter(w => !w.project).map(w => link('Action', `Roll back ${f.nameOf(w.key)}…`, 'workloads', w.key, 'releases')),
    ...volumes.map(v => link('Action', `Restore volume ${v.name}…`, 'volumes', v.name)),
    ...workloads.filter(w => w.key.startsWith('job.')).map(w => link('Action', `Run ${f.nameOf(w.key)}…`, 'workloads', w.key)),
  ];
  return [
    ...pages.map(page => link('Page', page.title, page.name)),
    ...store.projects.map(p => link('Project', p.name, 'projects', p.name)),
    ...workloads.map(w => link('Workload', f.nameOf(w.key), 'workloads', w.key)),
    ...volumes.map(v => link('Volume', `Volume ${v.name}`, 'volumes', v.name)),
    ...f.members().map(c => link('Host', f.cellName(c.id), 'cells', c.id)),
    ...workloads.map(w => link('Page', `Logs of ${f.nameOf(w.key)}`, 'workloads', w.key, 'logs')),
    ...changes.map(action => ({kind: 'Action', title: `${action.verb} ${action.subject}`, run: () => actions.confirm(action)})),
    ...choices,
    {kind: 'Setting', title: 'Switch between light and dark theme', run: toggleTheme},
  ];
}

export function openPalette() {
  const all = commands();
  actions.openDialog('Command palette', function draw(dialog, query = '', selected = 0) {
    const found = all.filter(command => f.matches(query, command.title, command.title.replace(' ', ''))) // also finds "rollback"
      .sort((a, b) => query ? a.title.length - b.title.length : 0).slice(0, resultsMax);
    const choose = command => {
      dialog.close();
      command.run();
    };
    const onkeydown = event => {
      const step = {ArrowDown: 1, ArrowUp: -1, Enter: 0}[event.key];
      if (step === undefined || !found.length) return;
      event.preventDefault();
      if (step) draw(dialog, query, (selected + step + found.length) % found.length);
      else choose(found[selected]);
    };
    render(dialog, h('.palette',
      h('label', icon('search'), h('input', {
        placeholder: 'Search for a project, workload, host or action', role: 'combobox', 'aria-label': 'Command',
        'aria-expanded': true, 'aria-controls': 'results', 'aria-activedescendant': `result-${selected}`,
        onkeydown, oninput: event => draw(dialog, event.target.value),
      }), h('kbd', 'Esc')),
      h('ul', {id: 'results', role: 'listbox'}, found.map((command, i) => h('li', {
        id: `result-${i}`, role: 'option', 'aria-selected': i === selected, onclick: () => choose(command),
      }, command.title, muted(command.kind)))),
      !found.length && h('.empty', 'No matches')));
    dialog.querySelector('[aria-selected=true]')?.scrollIntoView({block: 'nearest'});
  });
}

export function openHelp() {
  const shortcuts = [
    ['Command palette', 'Ctrl', 'K'], ['Filter the page', '/'], ['Next or previous row', 'j', 'k'],
    ['Previous or next tab', '[', ']'], ['Switch theme', 't'], ['Leave the terminal', 'Esc', 'Tab'],
    ...pages.map(page => [page.title, 'g', page.key]),
  ];
  actions.openDialog('Keyboard shortcuts', dialog => render(dialog, h('form', h('h2', 'Keyboard shortcuts'),
    h('ul.shortcuts', shortcuts.map(([text, ...keys]) => h('li', h('span', text), keys.map(key => h('kbd', key))))))));
}

function moveRow(step) {
  const rows = [...document.querySelectorAll('main tbody tr:has(a, button), main .cell')];
  rows[rows.findIndex(row => row.contains(document.activeElement)) + step]?.querySelector('a, button').focus();
}

const currentTab = () => document.querySelector('.tabs [aria-current]');

const bindings = {
  '/': () => document.querySelector('.filter input') ? document.querySelector('.filter input').focus() : openPalette(),
  '?': openHelp,
  '[': () => currentTab()?.previousSibling?.click(),
  ']': () => currentTab()?.nextSibling?.click(),
  j: () => moveRow(1),
  k: () => moveRow(-1),
  t: toggleTheme,
};

let previousKey = '';

export function onKey(event) {
  if (!store.status || store.signedOut || document.querySelector('dialog[open]') || event.altKey) return;
  let run;
  if (event.ctrlKey || event.metaKey) {
    run = event.key === 'k' && openPalette;
  } else if (event.target.matches('textarea, select')) {
    return;
  } else if (event.target.matches('input')) {
    run = event.target.type === 'search' &&
      {Escape: () => event.target.blur(), Enter: () => moveRow(1), ArrowDown: () => moveRow(1)}[event.key];
  } else {
    const page = previousKey === 'g' && pages.find(page => page.key === event.key);
    run = page ? () => location.assign(href(page.name)) : bindings[event.key];
    previousKey = event.key;
  }
  if (!run) return;
  event.preventDefault();
  run();
}
