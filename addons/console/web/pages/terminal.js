import * as actions from '../actions.js';
import {h} from '../dom.js';
import * as f from '../format.js';
import {setView, store} from '../store.js';
import * as ui from '../ui.js';

const runningStates = ['ready', 'unready', 'starting', 'draining'];

/** The frame must keep its position among its siblings, because rendering it anew would close the session. */
export function terminal(w) {
  if (store.readOnly) return ui.card('', ui.empty('terminal', 'No terminal in a read-only session', f.sentence(store.readOnly)));
  const {view} = store;
  const {disconnect, ended, loaded, command = 'sh'} = view;
  const replicas = f.instancesOf([w]).filter(i => runningStates.includes(i.state));
  // A chosen replica that has gone is not silently replaced by another.
  const replica = view.replica ?? replicas[0]?.name;
  const exists = replicas.some(i => i.name === replica);
  const connect = event => {
    event.preventDefault();
    const closed = reason => {
      Object.assign(view, {disconnect: null, ended: reason});
      store.changed();
    };
    const frame = document.querySelector('iframe.terminal').contentWindow;
    setView({replica, ended: '', disconnect: frame.connect(replica, command.trim().split(/\s+/), closed)});
  };
  return [
    h('form.controls', {onsubmit: connect},
      h('label', 'Replica', h('select', {disabled: !!disconnect, onchange: event => setView({replica: event.target.value})},
        !exists && h('option', {key: '', selected: true}, replica ? `${replica} (not running)` : 'None is running'),
        replicas.map(i => h('option', {key: i.name, value: i.name, selected: i.name === replica}, `${i.name} on ${f.cellName(i.cell)}`)))),
      h('label', 'Command', h('input', {
        value: command, required: true, disabled: !!disconnect, autocapitalize: 'off', spellcheck: 'false',
        oninput: event => setView({command: event.target.value}),
      })),
      disconnect ? h('button.button', {key: 'disconnect', type: 'button', onclick: disconnect}, 'Disconnect')
        : h('button.button.primary', {type: 'submit', disabled: !loaded || !exists || !!actions.unavailable()}, 'Connect'),
      h('span.muted', {role: 'status'}, ended && `Ended: ${ended}`)),
    h('iframe.terminal', {src: 'terminal.html', title: 'Terminal', onload: () => setView({loaded: true})}),
    ui.note('This runs `colloid exec`, so host policy must allow it for the operator key of the user who started the ' +
      'console. Leaving this page kills the command. To move the focus out of the terminal, press Esc and then Tab.'),
  ];
}
