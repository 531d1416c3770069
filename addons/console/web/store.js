// The cluster's state as the server last reported it. Only responses change it; actions never do.

const staleAfter = 6000; // milliseconds
const requestTimeout = 20000;
const retryInterval = 5000;
const eventsMax = 1000;

export const store = {
  status: null, // api.Status
  projects: [],
  redundancy: [],
  failsOver: {}, // by volume name
  events: [],
  usage: [],
  conflicts: [],
  readOnly: '', // the reason, if changes are not allowed
  signedOut: false,
  time: 0, // when the server read status
  problem: '',
  view: {}, // filters and other state of the current page
  changed() {},
};

let clockOffset = 0;
let resources = new Map();
let offeredToken = null; // from this tab's address bar, until the server has accepted it

/** Returns the time on the server's clock, in Unix milliseconds. */
export const now = () => Date.now() + clockOffset;

export const sleep = milliseconds => new Promise(resolve => setTimeout(resolve, milliseconds));

/** Returns why the data is not current, or ''. */
export const staleness = () => store.problem || (now() - store.time > staleAfter ? 'waiting for an update' : '');

export function setView(values) {
  Object.assign(store.view, values);
  store.changed();
}

export function resetView() {
  store.view.close?.();
  store.view = {};
  resources = new Map();
}

/** Takes a session token from the address bar. */
export function adoptToken() {
  const token = location.hash.match(/^#token=(\w+)$/)?.[1];
  if (!token) return;
  offeredToken = token;
  history.replaceState(null, '', '#/');
}

/** Calls the API. If the server refuses, it throws an error with the server's message and the HTTP status. */
export async function request(path, options = {signal: AbortSignal.timeout(requestTimeout)}) {
  const token = offeredToken ?? localStorage.token;
  const response = await fetch(`api/${path}`, {...options, headers: {Authorization: `Bearer ${token}`}});
  store.signedOut = response.status === 401;

  // All tabs of this origin share the stored token, so one from an old bookmark must not replace it.
  if (response.ok && token === offeredToken) {
    localStorage.token = token;
    offeredToken = null;
  }
  if (!response.ok) throw Object.assign(new Error((await response.text()).trim()), {status: response.status});
  return response;
}

/** Sends a JSON document and returns the reply. It has no timeout, because a change may take long. */
export const post = async (path, body) => (await request(path, {method: 'POST', body: JSON.stringify(body)})).json();

/** Keeps the store current while the page is visible. */
export async function follow() {
  for (let version = 0; ;) {
    while (document.hidden) await sleep(100);
    try {
      const cell = version ? store.status?.cell.id : ''; // the events of another cell replace those that are known
      const state = await (await request(`state?version=${version}&cell=${cell}&event=${store.events.at(-1)?.sequence ?? 0}`)).json();
      const known = state.status?.cell.id === cell ? store.events : [];
      version = state.version;
      clockOffset = state.now - Date.now();
      Object.assign(store, {
        status: state.status, time: state.time, problem: state.problem ?? '', readOnly: state.read_only ?? '',
        redundancy: state.redundancy ?? [], failsOver: state.fails_over ?? {},
        projects: state.projects ?? [], usage: state.usage ?? [], conflicts: state.conflicts ?? [],
        events: known.concat(state.events ?? []).slice(-eventsMax),
      });
      store.changed();
    } catch {
      version = 0;
      store.problem = 'the console server is not responding';
      store.changed();
      await sleep(1000);
    }
  }
}

/** Makes the current page fetch its resources again, as after an action. */
export function refreshResources() {
  for (const entry of resources.values()) {
    if (entry.due !== Infinity) entry.due = 0; // otherwise it is being fetched
  }
  store.changed();
}

/** Returns {data, error} for an API path, and fetches it again in the background once it is older than maxAge. */
export function resource(path, maxAge = 1000, timeout = requestTimeout) {
  if (!resources.has(path)) resources.set(path, {due: 0});
  const entry = resources.get(path);
  if (performance.now() >= entry.due && !staleness()) {
    entry.due = Infinity;
    request(path, {signal: AbortSignal.timeout(timeout)}).then(response => response.json())
      .then(data => ({data, error: null}), error => ({data: null, error: error.message}))
      .then(result => {
        Object.assign(entry, result, {due: performance.now() + (result.error ? Math.min(maxAge, retryInterval) : maxAge)});
        store.changed();
      });
  }
  return entry;
}
