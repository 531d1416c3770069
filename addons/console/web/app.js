// The entry point: the frame around the pages, and the render loop.

import {h, render} from './dom.js';
import * as f from './format.js';
import {onKey, openHelp, openPalette, toggleTheme} from './keyboard.js';
import {pages, route} from './routes.js';
import {adoptToken, follow, resetView, staleness, store} from './store.js';
import {badge, empty, href, icon, muted, notice} from './ui.js';

function sidebar(current) {
  const link = page => {
    const count = page.count?.(store.status);
    return h('a', {href: href(page.name), 'aria-current': page === current ? 'page' : null},
      icon(page.name), page.title, count > 0 && h('span.count', {class: page.urgent && 'urgent'}, count));
  };
  return h('aside',
    h('a.brand', {href: href()}, h('img', {src: 'logo.svg', alt: ''}), 'Colloid'),
    h('nav', {'aria-label': 'Pages'}, pages.map(link)),
    h('footer',
      h('button', {onclick: toggleTheme}, icon('theme'), 'Switch theme'),
      h('button', {onclick: openHelp}, icon('keys'), 'Shortcuts', h('span.count', '?'))));
}

const topBar = stale => h('.top',
  h('button.filter', {onclick: openPalette}, icon('search'), h('span', 'Search or run a command'), h('kbd', 'Ctrl K')),
  h('.buttons',
    store.readOnly && h('span.tag', {title: store.readOnly}, 'Read-only'),
    muted(`As seen by ${f.cellName(store.status.cell.id)}`),
    stale ? badge('critical', 'Stale') : badge('ok', 'Live')));

function banner(stale) {
  const {cell} = store.status;
  if (stale) return notice('bad', `This view is stale. It was last updated ${f.ago(store.time)}.`, stale);
  if (cell.isolated) return notice('warn', 'This host is isolated, so its view may be out of date.', cell.isolated);
  return cell.state !== 'active' && notice('warn', `This host is ${cell.state}, so its view may be incomplete.`);
}

/** Renders a page. An exception must not leave earlier content on the screen as if it were live. */
function content(page, path) {
  try {
    return path.length ? page.detail(...path) : page.list();
  } catch (error) {
    reportError(error);
    return notice('bad', 'This page could not be displayed.', error.message);
  }
}

function app() {
  if (store.signedOut) {
    return h('.splash', empty('keys', 'Session token required',
      'Open the URL that `colloid console` printed. The token changes each time the console starts.'));
  }
  if (!store.status) return h('.splash', empty('cells', 'Connecting…', store.problem));
  const {page, path} = route();
  const stale = staleness();
  document.title = `${stale && '(stale) '}${f.withHostNames(path[0] ?? page.title)} · Colloid`;
  return [sidebar(page), h('.content',
    h('header.pinned', topBar(stale), h('.banner', banner(stale))),
    h('main', {key: location.hash, tabindex: -1, 'data-page': location.hash, class: stale && 'stale'}, content(page, path)))];
}

let frame = 0;

function draw() {
  frame = 0;
  render(document.getElementById('app'), app());
}

store.changed = () => frame ||= requestAnimationFrame(draw);

addEventListener('hashchange', () => {
  adoptToken();
  resetView();
  draw();
  scrollTo(0, 0);
  document.querySelector('main')?.focus({preventScroll: true});
});
addEventListener('keydown', onKey);
setInterval(store.changed, 1000); // ages advance, and a silent feed becomes stale

if (localStorage.theme) document.documentElement.dataset.theme = localStorage.theme;
adoptToken();
follow();
