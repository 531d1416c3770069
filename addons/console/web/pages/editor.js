// Deploying a file and editing a workload. Both show the changes first, and then apply exactly those.

import * as actions from '../actions.js';
import {h} from '../dom.js';
import * as f from '../format.js';
import {post, request, store} from '../store.js';
import * as ui from '../ui.js';

const example = `name: shop
services:
  web:
    image: nginx:1.27
    ports: ["8080:80"]`;

// Drafts by workload key, or '' for a new file. They outlive a visit to another page, but are never stored, because they
// may contain secrets.
const drafts = new Map();

const isModified = draft => draft.text !== draft.original;

addEventListener('beforeunload', event => [...drafts.values()].some(isModified) && event.preventDefault());

function change(draft, values) {
  Object.assign(draft, values);
  store.changed();
}

/** Runs one request for a draft, and shows its failure. */
async function attempt(draft, busy, work) {
  change(draft, {busy, error: null});
  try {
    await work();
  } catch (failure) {
    change(draft, {error: actions.describeFailure(failure), outdated: failure.status === 409, review: null});
  }
  change(draft, {busy: ''});
}

const fetchWorkload = async (key, reveal) => (await request(`workloads/${encodeURIComponent(key)}?reveal=${reveal}&edit=true`)).json();

export function deploy() {
  if (!drafts.has('')) drafts.set('', {key: '', text: '', original: ''});
  return [
    ui.heading('Deploy', 'Paste a Compose file or a workload file. You see the changes before they are applied.'),
    editor(drafts.get('')),
    ui.note('A Compose file needs a `name`. For bind mounts, `env_file`, `build` and variables from your shell, use ' +
      '`colloid apply`.'),
  ];
}

export function edit(w) {
  const known = drafts.get(w.key);
  if (!known || (!store.view.opened && !isModified(known))) open(w.key);
  store.view.opened = true;
  const draft = drafts.get(w.key);
  return [
    h('.stack',
      w.project && ui.notice('idle', `The next apply of the file of project ${w.project} replaces changes made here.`),
      w.wanted && ui.notice('warn', 'This is the version that failed, not the one that runs since the rollback.')),
    editor(draft),
  ];
}

/** Replaces a workload's draft with its current definition. */
function open(key) {
  const draft = {key, text: '', original: ''};
  drafts.set(key, draft);
  attempt(draft, 'Loading…', async () => {
    const {digest, values} = await fetchWorkload(key, false);
    if (values.length > 1) return change(draft, {error: 'This workload is in conflict: resolve that first.', outdated: true});
    change(draft, {base: digest, text: values[0].text, original: values[0].text});
  });
}

/** Puts the stored values in place of the masks that are left in a draft. */
const revealDraft = draft => attempt(draft, 'Loading…', async () => {
  const {digest, values} = await fetchWorkload(draft.key, true);
  if (digest !== draft.base) throw Object.assign(new Error('The workload was changed after you opened it.'), {status: 409});
  const stored = values[0].text.split('\n');
  const reveal = text => text.replace(/^[ \t]*(env \S+ )•+$/gm, (line, start) => stored.find(s => s.startsWith(`    ${start}`)) ?? line);
  change(draft, {text: reveal(draft.text), original: reveal(draft.original)});
});

const bodyOf = ({key, base, text}) => ({key, base, text});

const review = (draft, reveal) => attempt(draft, 'Checking…', async () =>
  change(draft, {review: {...await post('plan', {...bodyOf(draft), reveal}), reveal}}));

const apply = draft => attempt(draft, 'Applying…', async () => {
  const page = location.hash;
  const {output} = await post('apply', {...bodyOf(draft), plan: draft.review.plan.digest});
  actions.toast(output.replaceAll('\n', ', '));
  if (location.hash === page) leave(draft);
  else drafts.delete(draft.key);
});

function leave(draft) {
  location.assign(draft.key ? ui.href('workloads', draft.key) : ui.href('workloads'));
  drafts.delete(draft.key);
}

function button(draft, name, text, onclick, {primary, disabled} = {}) {
  const reason = actions.unavailable();
  return h('button.button', {
    key: name, 'data-action': name, class: primary && 'primary', title: reason || null, onclick,
    disabled: !!(reason || draft.busy || disabled),
  }, text);
}

const toolbar = (draft, ...buttons) => h('.buttons.end', h('span.muted', {role: 'status'}, draft.busy), buttons);

const editor = draft => draft.review ? reviewStep(draft) : textStep(draft);

function textStep(draft) {
  const isReady = !draft.key || !!draft.base;
  const lines = draft.text.split('\n');
  return [
    h('.numbered', h('pre', {'aria-hidden': true}, lines.map((_, i) => i + 1).join('\n')), h('textarea.editor', {
      rows: lines.length + 1,
      'aria-label': 'Configuration', value: draft.text, placeholder: draft.key ? null : example, wrap: 'off',
      spellcheck: 'false', autocapitalize: 'off', autocomplete: 'off', readonly: !!draft.busy || !isReady,
      'aria-busy': draft.busy === 'Loading…' || null, oninput: event => change(draft, {text: event.target.value}),
    })),
    h('pre.notice.bad', {role: 'alert', hidden: !draft.error}, draft.error?.replace(/^-:(?=\d)/gm, 'line ').replace(/^-: /gm, '')),
    toolbar(draft,
      draft.key && !draft.outdated && draft.text.includes('•') &&
        button(draft, 'reveal', 'Reveal values', () => revealDraft(draft)),
      draft.outdated && button(draft, 'reload', 'Discard my edit and reload', () => open(draft.key)),
      !draft.outdated &&
        h('button.button', {key: 'discard', disabled: !!draft.busy, onclick: () => leave(draft)}, isModified(draft) ? 'Discard' : 'Cancel'),
      button(draft, 'review', 'Review changes', () => review(draft, false),
        {primary: true, disabled: draft.outdated || !draft.text.trim()})),
  ];
}

function reviewStep(draft) {
  const {plan, notes, reveal} = draft.review;
  const changed = plan.steps.filter(step => step.result !== 'unchanged');
  const hasVariables = changed.some(step => step.changes?.some(line => /^[-+] env /.test(line)));
  const lines = notes.replace(/(sha256:\w{12})\w{52}/g, '$1').split('\n').filter(Boolean);
  return [
    h('.stack', lines.map(line => ui.notice(line.startsWith('warning') ? 'warn' : 'idle', line))),
    plan.steps.map(stepCard),
    toolbar(draft,
      !changed.length && ui.muted('Nothing would change.'),
      hasVariables && button(draft, 'reveal', reveal ? 'Hide values' : 'Reveal values', () => review(draft, !reveal)),
      h('button.button', {key: 'back', 'data-action': 'back', disabled: !!draft.busy, onclick: () => change(draft, {review: null})}, 'Back'),
      button(draft, 'apply', 'Apply', () => apply(draft), {primary: true, disabled: !changed.length})),
  ];
}

/** Splits "replicas 3 -> 5" into a removed and an added line, unless a value contains an arrow too. */
function diffLines(change) {
  const sides = change.split(' -> ');
  if (/^[-+] /.test(change) || sides.length !== 2) return [change];
  return [`- ${sides[0]}`, `+ ${change.split(' ')[0]} ${sides[1]}`];
}

function stepCard({key, result, changes = []}) {
  const [state, text] = {created: ['ok', 'new'], updated: ['updating', 'changed'], retried: ['warning', 'retried']}[result] ?? ['unused', result];
  const lines = changes.flatMap(diffLines);
  const dropsSecrets = lines.some(line => /^- (secret|file) /.test(line));
  return ui.card([f.nameOf(key), ui.badge(state, text)], [
    lines.length > 0 && h('pre.diff', lines.map(line => h({'-': 'del', '+': 'ins'}[line[0]] ?? 'span', line))),
    lines.some(line => /^\+ env_digest /.test(line)) && result === 'updated' &&
      h('footer', ui.note('`env_digest` covers secrets, files and long settings. Secrets and files are never shown.')),
    result === 'retried' && h('.inset', 'Its definition is unchanged, but its last update or run failed. Applying tries that again.'),
    dropsSecrets && h('footer', ui.notice('bad', 'The workload loses the secrets and files that are removed above.')),
  ], ui.muted(key.split('.')[0]));
}
