// Changes to the cluster. Each is confirmed in a dialog, and its effect appears only when the feed reports it.

import {create, h, render} from './dom.js';
import * as f from './format.js';
import {request, staleness, store} from './store.js';
import {prose} from './ui.js';

export const scale = w => ({
  verb: 'Scale', subject: f.nameOf(w.key), body: {name: 'scale', target: w.key},
  text: 'Adds or removes replicas without restarting the others. The next `colloid apply` restores the number in the file.',
  prompt: 'Replicas', input: {name: 'replicas', type: 'number', min: 0, max: 65535, value: w.replicas},
});

export const restart = w => ({
  verb: 'Restart', subject: f.nameOf(w.key), body: {name: 'restart', target: w.key},
  text: 'Replaces every instance in a rolling update, with the same image and settings. A job runs again.',
});

export const rollBack = (w, to) => ({
  verb: 'Roll back', subject: f.nameOf(w.key), body: {name: 'rollback', target: w.key, digest: to?.digest}, danger: true,
  text: to ? `Applies version \`${f.short(to.version)}\` again: ${to.summary}`
    : 'Applies the most recent previous version that was healthy, including its number of replicas.',
});

export const drainOrUncordon = c => c.drained ? {
  verb: 'Uncordon', subject: f.cellName(c.id), body: {name: 'uncordon', target: c.id},
  text: 'Lets the cell take new work again. Running instances stay where they are.',
} : {
  verb: 'Drain', subject: f.cellName(c.id), body: {name: 'drain', target: c.id}, danger: true,
  text: `Moves ${f.count(c.instances, 'instance')} to other cells. The cell gets no new work until you uncordon it.`,
};

export const approve = () => ({
  verb: 'Approve', subject: 'a join', body: {name: 'approve'},
  text: 'Enter the code that `colloid connect` printed on the new machine. A member can read all secrets.',
  prompt: 'Approval code', input: {name: 'target', type: 'text', autocomplete: 'off', spellcheck: 'false'},
});

export const resolve = (conflict, index) => ({
  verb: 'Resolve', subject: conflict.key, danger: true,
  body: {name: 'resolve', target: conflict.key, take: index + 1, digest: conflict.digest},
  text: `Keeps the ${conflict.values[index].deleted ? 'deletion' : 'value'} from ${conflict.values[index].cell} ` +
    'and discards the other values.',
});

/** Returns why actions are unavailable, or ''. */
const unavailable = () => store.readOnly || staleness();

export const button = (action, text = action.verb) => h('button.button', {
  'data-action': action.body.name, disabled: !!unavailable(), title: unavailable() || null,
  onclick: () => confirm(action),
}, text);

/** Opens a modal dialog whose content draw renders. The browser traps the focus in it, and restores it afterwards. */
export function openDialog(name, draw) {
  const dialog = document.body.appendChild(create(h('dialog', {'aria-label': name, closedby: 'any'})));
  dialog.onclose = () => dialog.remove();
  draw(dialog);
  dialog.showModal();
  dialog.querySelector('input')?.select();
}

export function confirm(action) {
  const title = `${action.verb} ${action.subject}`;
  const draw = (dialog, {running, error} = {}) => render(dialog, h('form', {onsubmit: event => submit(dialog, event)},
    h('h2', title),
    h('p', prose(action.text)),
    action.input && h('label', action.prompt, h('input', {...action.input, required: true})),
    h('pre.notice.bad', {role: 'alert', hidden: !error}, error),
    h('.buttons',
      h('button.button', {type: 'button', onclick: () => dialog.close()}, running ? 'Close' : 'Cancel'),
      h('button.button', {type: 'submit', class: action.danger ? 'danger' : 'primary', disabled: running}, action.verb))));

  async function submit(dialog, event) {
    event.preventDefault();
    if (unavailable()) return draw(dialog, {error: `Nothing was changed: ${unavailable()}.`});
    const body = {...action.body};
    const input = dialog.querySelector('input');
    if (input) body[input.name] = input.type === 'number' ? input.valueAsNumber : input.value.trim();
    draw(dialog, {running: true});
    try {
      const result = await (await request('actions', {method: 'POST', body: JSON.stringify(body)})).json();
      dialog.close();
      toast(f.withHostNames(result.output) || `${title}: accepted`, result.notes);
    } catch (failure) {
      const error = failure.status ? failure.message : 'The connection was lost. Check whether the change took effect.';
      if (dialog.open) draw(dialog, {error});
      else toast(`${title} failed`, error);
    }
  }
  openDialog(title, draw);
}

/** Shows a result. One with details, such as a discarded value, stays until it is dismissed. */
function toast(text, details) {
  const node = create(h('.toast', h('div', text, details && h('pre', details)),
    h('button', {'aria-label': 'Dismiss', onclick: () => node.remove()}, '×')));
  document.getElementById('toasts').append(node);
  if (!details) setTimeout(() => node.remove(), 6000);
}
