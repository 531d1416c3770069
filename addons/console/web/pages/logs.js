import {h} from '../dom.js';
import * as f from '../format.js';
import {now, request, setView, sleep, store} from '../store.js';
import * as ui from '../ui.js';

const linesMax = 2000;
const lineLengthMax = 4096;
const linePattern = /^(\S+) (.*?) \| (-|\d{4}-[\d-]+T[\d:.]+Z) (.*)$/s; // of `colloid logs --timestamps`

/** Shows the logs of a workload's key, or of a project. */
export function logs(subject, isProject) {
  const {view} = store;
  view.stream ??= open(subject, isProject, view);
  const {stream, paused, mode = 'running'} = view;
  const lines = (paused ?? stream.lines).filter(line => f.matches(view.query, line.text));
  const pause = on => setView({paused: on ? paused ?? stream.lines : null});
  const resume = () => {
    document.querySelector('.log').scrollTop = 0;
    pause(false);
  };
  const reopen = changes => {
    view.close();
    setView({...changes, paused: null});
  };
  const choose = (text, value) => h('button', {
    'aria-pressed': mode === value, 'data-mode': value,
    onclick: () => reopen({mode: value, since: view.since || localTime(now() - 3600000)}),
  }, text);
  const bound = (text, name) => h('label', text, h('input', {
    type: 'datetime-local', name, value: view[name] ?? '', onchange: event => reopen({[name]: event.target.value}),
  }));
  return [
    h('.toolbar', ui.filterInput('Filter by text, replica or host'), h('.buttons',
      ui.muted(paused ? 'Paused' : stream.state),
      h('.segments', choose('Running', 'running'), choose('Previous', 'previous'), choose('Time range', 'range')),
      h('button.button', {onclick: paused ? resume : () => pause(true)}, paused ? 'Resume' : 'Pause'))),
    h('.toolbar.range', {hidden: mode !== 'range'}, bound('From', 'since'), bound('To', 'until'),
      ui.muted(stream.lines.length < linesMax ? 'Includes replaced instances' : `Only the last ${linesMax} lines of the range`)),
    // The box is laid out bottom-up, so it follows new lines while scrollTop is 0.
    h('.log', {tabindex: 0, role: 'log', 'aria-live': 'off', onscroll: event => pause(event.target.scrollTop < -4)},
      h('div', lines.length ? lines.map(line => line.row) : h('.message', view.query ? 'No matching lines' : 'No output'))),
  ];
}

/** Formats a time as the value of a datetime-local input. */
const localTime = time => new Date(time - new Date(time).getTimezoneOffset() * 60000).toISOString().slice(0, 16);

function queryOf({mode, since, until}) {
  if (mode !== 'range') return `previous=${mode === 'previous'}`;
  return new URLSearchParams({since: new Date(since || 1).toISOString(), until: until ? new Date(until).toISOString() : ''});
}

/** Starts a stream. It closes while the tab is hidden, because browsers allow only six connections to a server. */
function open(key, isProject, view) {
  const stream = {lines: [], project: isProject ? key : null, state: 'Connecting…'};
  const controller = new AbortController();
  const {signal} = controller;
  const follows = (view.mode ?? 'running') === 'running';
  view.close = () => {
    controller.abort();
    view.stream = null;
  };
  document.addEventListener('visibilitychange', view.close, {signal});
  (async () => {
    do {
      try {
        await read(stream, await request(`workloads/${encodeURIComponent(key)}/logs?${queryOf(view)}`, {signal}));
        stream.state = follows ? 'Reconnecting…' : 'End of log';
      } catch (error) {
        stream.state = `Disconnected: ${error.message}`;
      }
      await sleep(3000);
    } while (!signal.aborted && follows);
  })();
  return stream;
}

async function read(stream, response) {
  const reader = response.body.pipeThrough(new TextDecoderStream()).getReader();
  stream.state = 'Following';
  for (let lines = [], rest = '', chunk; !(chunk = await reader.read()).done;) {
    const texts = (rest + chunk.value).split('\n');
    rest = texts.pop();
    stream.lines = lines = lines.concat(texts.filter(Boolean).slice(-linesMax).map(text => parse(text, stream.project))).slice(-linesMax);
    store.changed();
    await sleep(100); // backpressure keeps the page responsive during a flood
  }
}

function parse(raw, project) {
  const text = (raw.length > lineLengthMax ? raw.slice(0, lineLengthMax) + '…' : raw)
    .replace(/\x1b(\[[0-?]*[ -/]*[@-~]|[ -/]+[0-~])|\r$/g, '').replaceAll('\r', ' ')
    .replace(/[\x00-\x08\x0b-\x1f\u202a-\u202e\u2066-\u2069]/g, '\ufffd');
  const [, replica, host, time, message] = text.match(linePattern) ?? [];
  if (!replica) return {text, row: h('.message', text)};
  // Replica numbers shift during a rollout, so the service or the cell identifies a line.
  const source = project ? f.serviceName(project, replica.split(/[/@]/)[0]) : host;
  const hue = [...source].reduce((sum, c) => (sum + c.codePointAt(0)) * 67 % 360, 0);
  return {text, row: h('.entry',
    h('time', {title: time}, Date.parse(time) ? f.clock(time) : f.none),
    h('b', {title: `${replica} on ${host}`, style: `color: hsl(${hue} 70% 72%)`}, source), h('span', message))};
}
