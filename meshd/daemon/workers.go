package daemon

import (
	"bytes"
	"os"
	"slices"
	"strings"
	"sync"
	"time"

	"colloid.net/ipc/invoke"
	"colloid.net/ipc/runnerpb"
	"colloid.net/meshd/reconcile"
	"colloid.net/meshd/state"
	"colloid.net/meshd/wire"
	"colloid.net/workload"
)

const (
	// attachRetry is the delay before reconnecting to a worker.
	attachRetry = time.Second
	// attachTimeout is how long to wait for a requested connection before retrying.
	attachTimeout = 5 * time.Second
)

// workers tracks the connections to local Wasm workers (see ipc/invoke). runnerd creates each connection on request and
// is not needed afterwards. Invocations run on the client's goroutine; only requests that need the cell use the reactor
// goroutine.
type workers struct {
	daemon *Daemon
	hosts  func(key string) []wire.CellID // cell.Hosts

	// Counts of active invocations from peers, invocations forwarded to peers, and module streams. Reactor goroutine
	// only.
	serving   int
	forwarded uint64
	streams   int
	// unlisted holds the instances missing so far from the current listing. It is nil between listings.
	unlisted map[reconcile.InstanceID]struct{}

	mutex      sync.Mutex // guards the fields below; never held while sending
	byInstance map[reconcile.InstanceID]*worker
	accounts   map[string]*account // by workload
	guarded    bool                // a timeout sweep is scheduled
}

// waiter is a pending invocation and its deadline.
type waiter struct {
	result chan *invoke.Result // capacity 1
	until  time.Time
}

// worker is a Wasm instance and its connection. A restarted instance gets a new worker.
type worker struct {
	id           reconcile.InstanceID
	pid          uint32
	ticks        uint64
	name         string // workload name without the kind prefix
	capabilities uint32
	channel      uint64 // ID of the requested connection, or 0
	conn         *invoke.Conn
	connected    bool // Hello has been received
	// retiring is set while the worker stops. It finishes pending invocations but gets no new ones.
	retiring bool

	nextID   uint64 // of invocations
	pending  map[uint64]waiter
	requests int               // in flight
	seen     map[string][]byte // causal context of the last read of each key

	streams map[uint16]*moduleStream // reactor goroutine only; not guarded by the lock
}

// observe handles an instance report from runnerd. It runs on the reactor goroutine.
func (w *workers) observe(actual *reconcile.Actual) {
	delete(w.unlisted, actual.ID)
	running := actual.PID != 0 && (actual.State == reconcile.Starting || actual.State == reconcile.Ready ||
		actual.State == reconcile.Unready)
	w.mutex.Lock()
	known := w.byInstance[actual.ID]
	w.mutex.Unlock()
	same := known != nil && known.pid == actual.PID && known.ticks == actual.StartTicks
	if same && running {
		return
	}
	if same && actual.State == reconcile.Stopping && w.retire(known) {
		return
	}
	if known != nil {
		w.drop(known)
	}
	if !running {
		return
	}
	spec, err := workload.Decode(actual.Spec)
	if err != nil || spec.Runtime != workload.RuntimeWasm {
		return
	}
	fresh := &worker{
		id: actual.ID, pid: actual.PID, ticks: actual.StartTicks, name: state.WorkloadName(actual.Key),
		capabilities: spec.Capabilities, pending: map[uint64]waiter{},
		seen: map[string][]byte{}, streams: map[uint16]*moduleStream{},
	}
	w.mutex.Lock()
	w.byInstance[actual.ID] = fresh
	w.mutex.Unlock()
	w.ask(fresh)
}

// drop removes a worker, closes its connection and fails its pending invocations.
func (w *workers) drop(old *worker) {
	w.mutex.Lock()
	if w.byInstance[old.id] == old {
		delete(w.byInstance, old.id)
		if !w.hasName(old.name) {
			delete(w.accounts, old.name)
		}
	}
	conn := w.disconnect(old)
	w.mutex.Unlock()
	if conn != nil {
		conn.Close()
	}
}

// retire takes a worker that is being stopped out of the choice. What it has been sent it still
// does (its stop_grace is for that), so the connection stays until it ends. false: there is nothing to wait for.
func (w *workers) retire(old *worker) bool {
	w.mutex.Lock()
	defer w.mutex.Unlock()
	if !old.connected {
		return false
	}
	old.retiring = true
	return true
}

func (w *workers) hasName(name string) bool {
	for _, other := range w.byInstance {
		if other.name == name {
			return true
		}
	}
	return false
}

// disconnect detaches a worker's connection and returns it for closing. The caller holds the lock.
func (w *workers) disconnect(old *worker) *invoke.Conn {
	conn := old.conn
	if conn != nil {
		w.daemon.inbox.post(func() { w.endStreams(old, conn) })
	}
	old.conn, old.connected, old.channel = nil, false, 0
	for id, waiting := range old.pending {
		delete(old.pending, id)
		close(waiting.result)
	}
	return conn
}

// ask asks runnerd for a connection to a worker. It runs on the reactor's goroutine.
func (w *workers) ask(to *worker) {
	w.mutex.Lock()
	if w.byInstance[to.id] != to || to.conn != nil {
		w.mutex.Unlock()
		return
	}
	h := &w.daemon.helper
	h.channel++
	channel := h.channel
	to.channel = channel
	w.mutex.Unlock()
	if h.link == nil {
		return // retried after the next listing; see listed
	}
	h.descriptors.Claim(channel, func(file *os.File) { w.connect(to, channel, file) })
	sent := h.command(&runnerpb.Command{Body: &runnerpb.Command_Attach{Attach: &runnerpb.Attach{
		Channel: channel, What: &runnerpb.Attach_Invoke{Invoke: &runnerpb.Invoke{}},
		Id: &runnerpb.InstanceID{KeyHash: to.id.KeyHash, Slot: uint32(to.id.Slot), Digest: to.id.Digest},
	}}})
	patience := attachTimeout
	if !sent {
		patience = attachRetry
	}
	w.later(to, channel, patience)
}

// later retries after a delay unless the worker has connected.
func (w *workers) later(to *worker, channel uint64, after time.Duration) {
	time.AfterFunc(after, func() {
		w.daemon.inbox.post(func() {
			w.mutex.Lock()
			again := to.conn == nil && to.channel == channel
			w.mutex.Unlock()
			if again {
				if descriptors := w.daemon.helper.descriptors; descriptors != nil { // a runnerd has connected once
					descriptors.Abandon(channel)
				}
				w.ask(to)
			}
		})
	})
}

// listing begins a full instance listing from runnerd.
func (w *workers) listing() {
	w.mutex.Lock()
	defer w.mutex.Unlock()
	w.unlisted = make(map[reconcile.InstanceID]struct{}, len(w.byInstance))
	for id := range w.byInstance {
		w.unlisted[id] = struct{}{}
	}
}

// listed drops the workers missing from the listing and requests any missing connections.
func (w *workers) listed() {
	w.mutex.Lock()
	var gone []*worker
	for id := range w.unlisted {
		if old := w.byInstance[id]; old != nil {
			gone = append(gone, old)
		}
	}
	w.mutex.Unlock()
	w.unlisted = nil
	for _, old := range gone {
		w.drop(old)
	}
	w.mutex.Lock()
	missing := make([]*worker, 0, len(w.byInstance))
	for _, to := range w.byInstance {
		if to.conn == nil {
			missing = append(missing, to)
		}
	}
	w.mutex.Unlock()
	for _, to := range missing {
		w.ask(to)
	}
}

// attached handles runnerd's response. Only errors need action; the connection arrives separately.
func (w *workers) attached(answer *runnerpb.Attached) {
	if answer.Error == "" {
		return
	}
	w.daemon.helper.descriptors.Abandon(answer.Channel)
	w.mutex.Lock()
	defer w.mutex.Unlock()
	for _, to := range w.byInstance {
		if to.channel == answer.Channel {
			w.later(to, answer.Channel, attachRetry)
			return
		}
	}
}

// connect adopts a worker connection. It runs on the goroutine that receives descriptors.
func (w *workers) connect(to *worker, channel uint64, file *os.File) {
	conn, err := invoke.Open(file)
	if err != nil {
		w.daemon.log.printf("worker of %s: %v", to.name, err)
		return
	}
	w.mutex.Lock()
	wanted := w.byInstance[to.id] == to && to.channel == channel && to.conn == nil
	if wanted {
		to.conn = conn
	}
	w.mutex.Unlock()
	if !wanted {
		conn.Close()
		return
	}
	go w.serve(to, conn, channel)
}

// serve reads frames until the connection closes. Workers are untrusted.
func (w *workers) serve(to *worker, conn *invoke.Conn, channel uint64) {
	buffer := make([]byte, invoke.FrameMax+1)
	for {
		body, err := conn.Receive(buffer)
		if err != nil || !w.take(to, conn, body) {
			break
		}
	}
	conn.Close()
	w.mutex.Lock()
	if to.conn == conn {
		w.disconnect(to)
		to.channel = channel
	}
	retiring := to.retiring
	w.mutex.Unlock()
	if retiring {
		w.drop(to)
		return
	}
	w.later(to, channel, attachRetry)
}

// take handles a frame and returns false to close the connection.
func (w *workers) take(to *worker, conn *invoke.Conn, body any) bool {
	w.mutex.Lock()
	defer w.mutex.Unlock()
	if to.conn != conn {
		return false
	}
	if _, is := body.(*invoke.Hello); is != !to.connected {
		return false // Hello must come first, and only once
	} else if is {
		to.connected = true
		return true
	}
	switch frame := body.(type) {
	case *invoke.Result:
		waiting, known := to.pending[frame.ID]
		if !known {
			return true // its client has given up
		}
		delete(to.pending, frame.ID)
		frame.Output = bytes.Clone(frame.Output)
		waiting.result <- frame
		return true
	case *invoke.Request:
		if to.requests >= invoke.RequestsMax {
			return false // a well-behaved worker stays within the limit
		}
		to.requests++
		frame.Value = bytes.Clone(frame.Value)
		go w.answer(to, conn, frame)
		return true
	case *invoke.Metric:
		w.measure(to, frame)
		return true
	}
	return false
}

// names lists the workloads with a connected worker, for tests.
func (w *workers) names() []string {
	w.mutex.Lock()
	defer w.mutex.Unlock()
	var list []string
	for _, candidate := range w.byInstance {
		if candidate.connected && !candidate.retiring {
			list = append(list, candidate.name)
		}
	}
	slices.Sort(list)
	return list
}

// close closes all connections.
func (w *workers) close() {
	w.mutex.Lock()
	list := make([]*worker, 0, len(w.byInstance))
	for _, one := range w.byInstance {
		list = append(list, one)
	}
	w.mutex.Unlock()
	for _, one := range list {
		w.drop(one)
	}
}

// bareName strips the optional kind prefix, as in "wasm.thumbs".
func bareName(name string) string {
	for _, kind := range []string{state.PrefixWasm, state.PrefixSpread, state.PrefixStateful} {
		if bare, found := strings.CutPrefix(name, kind); found {
			return bare
		}
	}
	return name
}
