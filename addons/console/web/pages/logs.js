import {h} from '../dom.js';
import * as f from '../format.js';
import {now, request, setView, sleep, store} from '../store.js';
import * as ui from '../ui.js';

const linesMax = 2000;
const lineLengthMax = 4096;
const typingDelay = 300; // milliseconds
const linePattern = /^(\S+) (.*?) \| (-|\d{4}-[\d-]+T[\d:.]+Z) (.*)$/s; // of `colloid logs --timestamps`

/** Shows the logs of a workload's key, or of a project. */
export function logs(subject, isProject) {
  const {view} = store;
  if (view.stream && view.stream.purpose !== purposeOf(view)) view.close();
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
    setView({...changes, paused: null, earlier: null});
  };
  const searchAll = () => reopen({mode: 'range', since: '', until: ''});
  const choose = (text, value) => h('button', {
    'aria-pressed': mode === value, 'data-mode': value,
    onclick: () => reopen({mode: value, since: view.since || localTime(now() - 3600000)}),
  }, text);
  const bound = (text, name) => h('label', text, h('input', {
    type: 'datetime-local', name, value: view[name] ?? '', onchange: event => reopen({[name]: event.target.value}),
  }));
  return [
    h('.toolbar', ui.filterInput('Filter by text, time, replica or host'), h('.buttons',
      ui.muted(paused ? 'Paused' : stream.state),
      h('.segments', choose('Running', 'running'), choose('Previous', 'previous'), choose('Time range', 'range')),
      h('button.button', {onclick: paused ? resume : () => pause(true)}, paused ? 'Resume' : 'Pause'))),
    h('.toolbar.range', {hidden: mode !== 'range'}, bound('From', 'since'), bound('To', 'until'),
      ui.muted(stream.lines.length < linesMax ? 'Includes replaced instances' : `Only the last ${linesMax} matching lines of the range`)),
    // The box is laid out bottom-up, so it follows new lines while scrollTop is 0.
    h('.log', {tabindex: 0, role: 'log', 'aria-live': 'off', onscroll: event => pause(event.target.scrollTop < -4)},
      h('div', lines.length ? lines.map(line => line.row) : h('.message', describeNothing(view, searchAll)))),
  ];
}

/** Says why no line is shown, and what has been searched. */
function describeNothing({query, mode, since, until, stream, paused}, searchAll) {
  if (!stream.hasAnswered) return 'Loading…';
  if (!query) return 'No output';
  if (mode === 'range') {
    const range = `${since ? `from ${f.dateTime(since)}` : 'from the first stored line'} until ${until ? f.dateTime(until) : 'now'}`;
    return stream.isComplete ? `No matching lines ${range}` : 'Searching…';
  }

  const searched = (paused ?? stream.lines).filter(line => line.time);
  return [`No match in the last ${f.count(searched.length, 'line')}`, searched.length > 0 && `, since ${f.dateTime(searched[0].time)}`, '. ',
    h('button.button', {'data-mode': 'all', onclick: searchAll}, 'Search all stored lines')];
}

/**
 * Returns a value that changes when the stream has to be read again. A range is filtered as it arrives, so that the filter sees all
 * its lines. If the console turns to another host, the stream's host is probably dead, which its connection takes long to notice.
 */
const purposeOf = view => view.mode === 'range' ? view.query ?? '' : store.status.cell.id;

/** Formats a time as the value of a datetime-local input. */
const localTime = time => new Date(time - new Date(time).getTimezoneOffset() * 60000).toISOString().slice(0, 16);

function queryOf({mode, since, until}) {
  if (mode !== 'range') return `previous=${mode === 'previous'}`;
  return new URLSearchParams({since: new Date(since || 1).toISOString(), until: until ? new Date(until).toISOString() : ''});
}

/** Starts a stream. It closes while the tab is hidden, because browsers allow only six connections to a server. */
function open(key, isProject, view) {
  const follows = (view.mode ?? 'running') === 'running';
  const stream = {
    lines: follows && view.earlier || [], project: isProject ? key : null, state: 'Connecting…',
    purpose: purposeOf(view), query: view.mode === 'range' ? view.query : '',
  };
  const controller = new AbortController();
  const {signal} = controller;
  view.close = () => {
    controller.abort();
    Object.assign(view, {stream: null, earlier: stream.lines});
  };
  document.addEventListener('visibilitychange', view.close, {signal});
  (async () => {
    if (stream.query) await sleep(typingDelay);
    do {
      try {
        await read(stream, await request(`workloads/${encodeURIComponent(key)}/logs?${queryOf(view)}`, {signal}));
        Object.assign(stream, {state: follows ? 'Reconnecting…' : 'End of log', isComplete: true});
      } catch (error) {
        stream.state = `Disconnected: ${error.message}`;
      }
      await sleep(3000);
    } while (!signal.aborted && follows);
  })();
  return stream;
}

/** Adds the lines of a response to a stream. After a reconnection, the response repeats some lines, and lacks those of a dead host. */
async function read(stream, response) {
  const reader = response.body.pipeThrough(new TextDecoderStream()).getReader();
  const known = new Set(stream.lines.map(line => line.raw));
  Object.assign(stream, {state: 'Following', hasAnswered: true});
  for (let rest = '', chunk; !(chunk = await reader.read()).done;) {
    const texts = (rest + chunk.value).split('\n');
    rest = texts.pop();
    const fresh = texts.filter(text => text && !known.has(text));
    const lines = (stream.query ? fresh : fresh.slice(-linesMax)).map(text => parse(text, stream.project));
    stream.lines = stream.lines.concat(lines.filter(line => f.matches(stream.query, line.text))).slice(-linesMax);
    store.changed();
    await sleep(stream.query ? 0 : 100); // backpressure keeps the page responsive during a flood
  }
}

/** Returns a line's row, and the text that the filter searches, which has everything that the row shows. */
function parse(raw, project) {
  const text = (raw.length > lineLengthMax ? raw.slice(0, lineLengthMax) + '…' : raw)
    .replace(/\x1b(\[[0-?]*[ -/]*[@-~]|[ -/]+[0-~])|\r$/g, '').replaceAll('\r', ' ')
    .replace(/[\x00-\x08\x0b-\x1f\u202a-\u202e\u2066-\u2069]/g, '\ufffd');
  const [, replica, host, stamp, message] = text.match(linePattern) ?? [];
  if (!replica) {
    const note = f.withHostNames(text.replace(/^colloid: /, ''));
    return {raw, text: note, row: h('.message', note)};
  }

  // Replica numbers shift during a rollout, so the service or the host identifies a line.
  const source = project ? f.serviceName(project, replica.split(/[/@]/)[0]) : host;
  const hue = [...source].reduce((sum, c) => (sum + c.codePointAt(0)) * 67 % 360, 0);
  const time = Date.parse(stamp);
  const shownTime = time ? f.dateTime(time) : '';
  return {raw, time, text: `${shownTime} ${replica} ${host} ${message}`, row: h('.entry',
    h('time', {title: shownTime}, time ? f.clock(time) : f.none),
    h('b', {title: `${replica} on ${host}`, style: `color: hsl(${hue} 70% 72%)`}, source), h('span', message))};
}
