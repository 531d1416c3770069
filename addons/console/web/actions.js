// Changes to the cluster. Each is confirmed in a dialog, and its effect appears only when the feed reports it.
//
// An action has a verb, a subject, a text and the body of its request. consequences, which may be asynchronous, returns
// {lost, kept}: two lists of phrases, and optionally changes, a diff. result replaces the command's output.
// If confirmation is set, the operator must type it, and again
// after a failure, to whose message afterFailure is added. choice offers a list of values for one field of the body.

import {create, h, render} from './dom.js';
import * as f from './format.js';
import {post, refreshResources, request, staleness, store} from './store.js';
import {prose} from './ui.js';

const keptVolumes = workloads => f.volumesOf(workloads).map(v => `Volume ${v.name} (${f.bytes(v.bytes)})`);

/** Names what the instances of workloads lose when they exit. */
function instanceLosses(workloads) {
  const running = f.instancesOf(workloads).filter(i => !['ended', 'failed'].includes(i.state)).length;
  return running ? [`Open connections of ${f.count(running, 'instance')}, and any files that a container wrote outside its volumes`] : [];
}

function addressLosses(workloads) {
  const addresses = workloads.flatMap(f.addressesOf).map(address => address.text);
  return addresses.length ? [`Service at ${addresses.join(', ')}`] : [];
}

const namesOf = workloads => workloads.map(w => f.nameOf(w.key)).join(', ');
const keysOf = workloads => workloads.map(w => w.key);

const stop = (subject, workloads) => ({
  verb: 'Stop', subject, body: {name: 'stop', targets: keysOf(workloads)}, danger: true,
  text: `Stops every instance of ${namesOf(workloads)} until you start it again.`,
  consequences: () => ({
    lost: [...addressLosses(workloads), ...instanceLosses(workloads)],
    kept: ['Definitions, secrets and the number of replicas', ...keptVolumes(workloads)],
  }),
});

const start = (subject, workloads) => ({
  verb: 'Start', subject, body: {name: 'start', targets: keysOf(workloads)},
  text: `Starts ${namesOf(workloads)} with as many replicas as before the stop.`,
});

const remove = (subject, workloads, confirmation) => ({
  verb: 'Delete', subject, body: {name: 'delete', targets: keysOf(workloads)}, danger: true, confirmation,
  text: 'This cannot be undone, except by applying the file again.',
  async consequences() {
    const lost = [];
    for (const w of workloads) {
      const {values} = await (await request(`workloads/${encodeURIComponent(w.key)}`)).json();
      const sealed = values.flatMap(value => value.sealed ?? []).map(name => name.split(' mode=')[0]);
      const some = sealed.length > 5 ? [...sealed.slice(0, 4), `${sealed.length - 4} more secrets and files`] : sealed;
      lost.push(`The definition of ${f.nameOf(w.key)}${some.length ? `, with ${some.join(', ')}` : ''}`);
    }
    return {
      lost: [...lost, ...addressLosses(workloads), ...instanceLosses(workloads)],
      kept: keptVolumes(workloads).map(volume => `${volume}, until \`colloid volumes rm\``),
    };
  },
});

function lifecycle(subject, workloads, name) {
  const running = workloads.filter(w => !w.stopped);
  const canStop = running.some(w => w.replicas > 0 && !['ended', 'failed'].includes(w.state));
  const stopped = workloads.filter(w => w.stopped);
  return [stopped.length && start(subject, stopped), canStop && stop(subject, running), remove(subject, workloads, name)]
    .filter(Boolean);
}

export const forWorkload = w => [scale(w), ...w.stopped ? [] : [restart(w)], ...lifecycle(f.nameOf(w.key), [w], f.nameOf(w.key))];
export const forProject = (name, workloads) => {
  const running = workloads.filter(w => w.replicas > 0 && !w.key.startsWith('job.'));
  return [...running.length ? [restartProject(name, running)] : [], ...lifecycle(`project ${name}`, workloads, name)];
};

const restartProject = (name, workloads) => ({
  verb: 'Restart', subject: `project ${name}`, body: {name: 'restart', targets: workloads.map(w => w.key)},
  text: 'Restarts the services with the same images and settings. Stopped services stay stopped, and jobs do not run again.',
  consequences: () => ({lost: ['Open connections'], kept: keptVolumes(workloads)}),
});

const scale = w => ({
  verb: 'Scale', subject: f.nameOf(w.key), body: {name: 'scale', target: w.key},
  text: 'Adds or removes replicas without restarting the others. The next `colloid up` restores the number in the file.',
  prompt: 'Replicas', input: {name: 'replicas', type: 'number', min: 0, max: 65535, value: w.replicas},
  consequences: () => ({lost: ['If you scale down: the connections of the removed replicas, and their files outside volumes'],
    kept: keptVolumes([w])}),
});

export const restart = w => ({
  verb: 'Restart', subject: f.nameOf(w.key), body: {name: 'restart', targets: [w.key]},
  text: 'Replaces every instance in a rolling update, with the same image and settings. A job runs again.',
  consequences: () => ({lost: instanceLosses([w]), kept: keptVolumes([w])}),
});

export const runNow = w => ({
  verb: 'Run', subject: f.nameOf(w.key), body: {name: 'run', target: w.key}, showsOutput: true,
  text: 'Runs a one-off copy of the job and shows its output. The schedule continues, so a scheduled run may overlap it.',
});

export const rollBack = ({project, id, number}) => ({
  verb: 'Roll back', subject: project, body: {name: 'rollback', target: project, digest: id}, danger: true,
  text: `Applies the images and settings of release ${number} as a new release.`,
  result: `${project} is returning to release ${number}`,
  async consequences() {
    const workloads = store.status.workloads.filter(w => (w.project ?? f.nameOf(w.key)) === project);
    const {output, notes} = await post('actions', {name: 'preview-rollback', target: project, digest: id});
    return {
      changes: [output, notes].filter(Boolean).join('\n'),
      lost: ['Open connections of the services that change, and any files that their containers wrote outside volumes'],
      kept: ['The numbers of replicas and the present values of secrets',
        ...keptVolumes(workloads).map(volume => `${volume}, with its current data`)],
    };
  },
});

const lostWrites = (volume, time) => `Every write to ${volume} since ${f.dateTime(time)} (${f.ago(time)})`;

const replacedVolume = /^\s*REPLACE the data of volume (\S+) with .* from (\d\S+) /gm; // in the preview of a restore

/** Returns a project's code and data together. body names the command, which also has a preview. */
const goBack = (project, body, goal) => ({
  verb: 'Restore', subject: project, body: {...body, target: project}, danger: true, confirmation: project,
  text: `Stops the whole project, and returns its code and data to ${goal}.`,
  result: `${project} is starting on the restored data`,
  choice: {
    name: 'secrets', prompt: 'If secrets have changed since then',
    options: {
      '': 'Do not restore the project',
      restore: 'Restore their old values, such as a database’s password',
      keep: 'Keep their present values',
    },
  },
  afterFailure: 'If the project stays stopped, its alarm names the commands that finish or undo this.',
  async consequences() {
    const {output, notes} = await post('actions', {...body, name: `preview-${body.name}`, target: project});
    const changes = [notes, output].filter(Boolean).join('\n');
    const writes = [...changes.matchAll(replacedVolume)].map(([, volume, time]) => lostWrites(volume, time));
    return {
      changes,
      lost: [...writes.length ? writes : ['The later writes to its volumes'], 'Open connections of all its services'],
      kept: ['The replaced data, as snapshots with which you can go back to the present release'],
    };
  },
});

export const rollBackWithData = ({project, id, number}) =>
  goBack(project, {name: 'rollback-with-data', digest: id}, `the end of release ${number}`);

export const restoreProject = (project, time) => goBack(project, {name: 'restore-project', source: time}, f.dateTime(time));

export const drainOrUncordon = c => c.drained ? {
  verb: 'Uncordon', subject: f.cellName(c.id), body: {name: 'uncordon', target: c.id},
  text: 'Lets the host take new work again. Running instances stay where they are.',
} : {
  verb: 'Drain', subject: f.cellName(c.id), body: {name: 'drain', target: c.id}, danger: true,
  text: `Moves ${f.count(c.instances, 'instance')} to other hosts. The host gets no new work until you uncordon it.`,
  consequences: () => ({lost: c.instances ? ['Their open connections, and any files that a container wrote outside its volumes'] : []}),
};

export const approve = () => ({
  verb: 'Approve', subject: 'a join', body: {name: 'approve'},
  text: 'Enter the code that `colloid connect` printed on the new host. A member can read all secrets.',
  prompt: 'Approval code', input: {name: 'target', type: 'text', autocomplete: 'off', spellcheck: 'false'},
});

export const resolve = (conflict, index) => ({
  verb: 'Resolve', subject: conflict.key, danger: true,
  body: {name: 'resolve', target: conflict.key, take: index + 1, digest: conflict.digest},
  text: `Keeps the ${conflict.values[index].deleted ? 'deletion' : 'value'} from ${conflict.values[index].cell} ` +
    'and discards the other values.',
  choiceAfterFailure: {
    name: 'override', prompt: 'If the message below asks for --yes or --force',
    options: {'': 'Change nothing', questions: 'Confirm (--yes)', refusals: 'Confirm, and override the refusal (--force)'},
  },
  consequences: () => ({lost: conflict.values.filter((_, i) => i !== index).map(value => `The ${value.deleted ? 'deletion' : 'value'} from ${value.cell}`)}),
});

export const snapshot = v => ({
  verb: 'Snapshot', subject: v.name, body: {name: 'snapshot', target: v.name},
  text: `Takes a snapshot and waits until a second host has it.${v.replication === 'sync' ? '' : ' The workload pauses briefly.'} ` +
    'Only the newest manual snapshots are kept (8 by default), so the oldest may be deleted.',
});

export const backUp = () => ({
  verb: 'Back up', subject: 'the cluster', body: {name: 'backup'},
  text: 'Backs up all volumes and definitions now. The backup continues if you close this dialog.',
});

const restore = (v, name, kind, {id, time}, warning) => ({
  verb: 'Restore', subject: v.name, body: {name, target: v.name, source: id}, danger: true, confirmation: v.name,
  afterFailure: 'The data may already have been replaced: check the snapshots before you try again.',
  text: `Replaces the data with ${kind} \`${id.slice(0, 12)}\`. ${warning ?? ''}`,
  consequences: () => ({
    lost: [
      `${lostWrites(v.name, time)}, in all its mounts`,
      'Any device nodes, file capabilities, and setuid and setgid bits',
      ...v.workloads?.length ? [`Open connections of ${v.workloads.map(f.nameOf).join(', ')}, which must restart`] : [],
    ],
    kept: ['The replaced data, as a snapshot that you can restore to undo this'],
  }),
});

export const restoreSnapshot = (v, s) => restore(v, 'restore-snapshot', 'snapshot', s,
  s.branch ? 'It is a branch, so writes from before that time may be missing too.' : null);

export const restoreBackup = (v, b) => restore(v, 'restore-backup', 'backup', b,
  b.cluster !== store.status.cell.cluster ? 'It was made by another cluster, so none of the current data may be in it.' : null);

/** Returns why actions are unavailable, or ''. */
export const unavailable = () => store.readOnly || staleness();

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
  dialog.scrollTop = 0; // what is lost comes first, and the focused input may be far below
}

const withoutPrefix = text => text.replace(/^colloid: /gm, '');

export const describeFailure = failure =>
  failure.status ? withoutPrefix(failure.message) : 'The connection was lost. Check whether the change took effect.';

const consequenceList = (kind, title, items = []) =>
  h('.consequences', {class: kind, hidden: !items.length}, h('h3', title), h('ul', items.map(item => h('li', prose(item)))));

const choiceList = ({name, prompt, options}) =>
  h('label', prompt, h('select', {name}, Object.entries(options).map(([value, text]) => h('option', {value}, text))));

export function confirm(action) {
  const title = `${action.verb} ${action.subject}`;
  const state = {consequences: null, typed: '', running: false, error: '', output: null};
  let dialog;

  function draw(changes) {
    const {consequences, typed, running, error, output} = Object.assign(state, changes);
    const isConfirmed = consequences && (!action.confirmation || typed.trim() === action.confirmation);
    render(dialog, h('form', {onsubmit: submit},
      h('h2', title),
      h('p', prose(action.text)),
      consequenceList('bad', 'Lost', consequences?.lost),
      consequenceList('good', 'Kept', consequences?.kept),
      h('pre.notice.idle', {hidden: !consequences?.changes}, f.withLocalTimes(consequences?.changes ?? '')),
      action.input && h('label', action.prompt, h('input', {...action.input, required: true})),
      action.choice && choiceList(action.choice),
      action.confirmation && h('label', h('span', 'Type ', h('code', action.confirmation), ' to confirm'), h('input', {
        autocomplete: 'off', autocapitalize: 'off', spellcheck: 'false',
        value: typed, oninput: event => draw({typed: event.target.value}),
      })),
      h('pre.notice.bad', {role: 'alert', hidden: !error}, error),
      h('pre.notice.good', {role: 'status', hidden: output == null}, output),
      h('.buttons',
        h('span.muted', running && 'In progress…'),
        h('button.button', {type: 'button', onclick: () => dialog.close()}, running || output != null ? 'Close' : 'Cancel'),
        h('button.button', {
          type: 'submit', class: action.danger ? 'danger' : 'primary', disabled: running || !isConfirmed, hidden: output != null,
          'aria-busy': running,
        }, action.verb))));
  }

  async function submit(event) {
    event.preventDefault();
    if (unavailable()) return draw({error: `Nothing was changed: ${unavailable()}.`});
    const body = {...action.body};
    const input = action.input && dialog.querySelector('input');
    if (input) body[input.name] = input.type === 'number' ? input.valueAsNumber : input.value.trim();
    if (action.choice) body[action.choice.name] = dialog.querySelector('select').value;
    draw({running: true, error: ''});
    try {
      succeed(await post('actions', body));
    } catch (failure) {
      const error = `${describeFailure(failure)}\n${action.afterFailure ?? ''}`.trim();
      action = {choice: action.choiceAfterFailure, ...action};
      if (dialog.open) draw({running: false, typed: '', error});
      else toast(`${title} failed`, error);
    }
    refreshResources();
  }

  function succeed({output, notes}) {
    if (!action.showsOutput) {
      dialog.close();
      if (action.result) return toast(action.result, notes.includes('warning') && notes);
      return toast(f.withHostNames(output).replaceAll('\n', ', ') || `${title}: accepted`, withoutPrefix(notes));
    }
    const text = [output, notes].filter(Boolean).join('\n');
    if (dialog.open) draw({running: false, output: `${text}\nThe job succeeded.`.trim()});
    else toast(`${title} succeeded`, text);
  }

  openDialog(title, element => {
    dialog = element;
    draw();
  });
  Promise.resolve(action.consequences?.() ?? {}).then(consequences => draw({consequences}),
    failure => draw({error: `Cannot tell what would be lost: ${failure.message}`}));
}

/** Shows a result. One with details, such as a discarded value, stays until it is dismissed. */
export function toast(text, details) {
  const node = create(h('.toast', h('div', text, details && h('pre', details)),
    h('button', {'aria-label': 'Dismiss', onclick: () => node.remove()}, '×')));
  document.getElementById('toasts').append(node);
  if (!details) setTimeout(() => node.remove(), 6000);
}
