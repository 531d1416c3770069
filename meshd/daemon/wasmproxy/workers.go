package wasmproxy

import (
	"bytes"
	"os"
	"strings"
	"sync"
	"time"

	"colloid.net/internal/workload"
	"colloid.net/ipc/invoke"
	"colloid.net/ipc/runnerpb"
	"colloid.net/meshd/mesh/wire"
	"colloid.net/meshd/store/schema"
	"colloid.net/meshd/workloads/runstate"
)

const (
	// attachRetry is the delay before reconnecting to a worker.
	attachRetry = time.Second
)

// Proxy tracks the connections to local Wasm workers (see ipc/invoke). runnerd creates each connection on request and
// is not needed afterwards. Invocations run on the client's goroutine; only requests that need the cell use the reactor
// goroutine.
type Proxy struct {
	config    Config
	hosts     func(key string) []wire.CellID // Orchestrator.Hosts
	projectOf func(name string) string

	// Counts of active invocations from peers, invocations forwarded to peers, and module streams. Reactor goroutine
	// only.
	serving   int
	forwarded uint64
	streams   int
	// unlisted holds the instances missing so far from the current listing. It is nil between listings.
	unlisted map[runstate.InstanceID]struct{}

	mutex      sync.Mutex // guards the fields below; never held while sending
	byInstance map[runstate.InstanceID]*worker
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
	id           runstate.InstanceID
	pid          uint32
	ticks        uint64
	name         string // workload name without the kind prefix
	project      string // of its workload; it may call only the modules of the same
	capabilities uint32
	requesting   bool // a request for a connection is pending
	conn         *invoke.Conn
	connected    bool // Hello has been received
	// retiring is set while the worker stops. It finishes pending invocations but gets no new ones.
	retiring bool

	nextID   uint64 // next invocation ID
	pending  map[uint64]waiter
	requests int               // in flight
	seen     map[string][]byte // causal context of the last read of each key

	streams map[uint16]*moduleStream // reactor goroutine only; not guarded by the lock
}

// Observe handles an instance report from runnerd. It runs on the reactor goroutine.
func (w *Proxy) Observe(actual *runstate.Actual) {
	delete(w.unlisted, actual.ID)
	live := actual.State == runstate.Starting || actual.State == runstate.Ready || actual.State == runstate.Unready
	running := live && actual.PID != 0
	w.mutex.Lock()
	known := w.byInstance[actual.ID]
	w.mutex.Unlock()

	same := known != nil && known.pid == actual.PID && known.ticks == actual.StartTicks
	if same && running {
		return
	}
	if same && actual.State == runstate.Stopping && w.retire(known) {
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
		id: actual.ID, pid: actual.PID, ticks: actual.StartTicks, name: schema.WorkloadName(actual.Key),
		project: spec.Project, capabilities: spec.Capabilities, pending: map[uint64]waiter{},
		seen: map[string][]byte{}, streams: map[uint16]*moduleStream{},
	}

	w.mutex.Lock()
	w.byInstance[actual.ID] = fresh
	w.mutex.Unlock()
	w.ask(fresh)
}

// drop removes a worker, closes its connection and fails its pending invocations.
func (w *Proxy) drop(old *worker) {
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

// retire stops sending invocations to a stopping worker. The connection stays open so that pending ones can finish
// within stop_grace. It returns false if there is nothing to wait for.
func (w *Proxy) retire(old *worker) bool {
	w.mutex.Lock()
	defer w.mutex.Unlock()
	if !old.connected {
		return false
	}
	old.retiring = true
	return true
}

func (w *Proxy) hasName(name string) bool {
	for _, other := range w.byInstance {
		if other.name == name {
			return true
		}
	}
	return false
}

// disconnect detaches a worker's connection and returns it for closing. The caller holds the lock.
func (w *Proxy) disconnect(old *worker) *invoke.Conn {
	conn := old.conn
	if conn != nil {
		w.config.Post(func() { w.endStreams(old, conn) })
	}

	old.conn, old.connected = nil, false
	for id, waiting := range old.pending {
		delete(old.pending, id)
		close(waiting.result)
	}

	return conn
}

// ask requests a connection to a worker from runnerd, unless it has one. It runs on the event loop.
func (w *Proxy) ask(to *worker) {
	w.mutex.Lock()
	needed := w.byInstance[to.id] == to && to.conn == nil && !to.requesting
	w.mutex.Unlock()
	if !needed {
		return
	}

	to.requesting = true
	w.config.Runner.Attach(&runnerpb.Attach{
		What: &runnerpb.Attach_Invoke{Invoke: &runnerpb.Invoke{}},
		Id:   &runnerpb.InstanceID{KeyHash: to.id.KeyHash, Slot: uint32(to.id.Slot), Digest: to.id.Digest},
	}, func(file *os.File, err error) {
		to.requesting = false
		if err != nil {
			w.later(to)
			return
		}
		w.connect(to, file)
	})
}

func (w *Proxy) later(to *worker) {
	time.AfterFunc(attachRetry, func() { w.config.Post(func() { w.ask(to) }) })
}

// BeginListing begins a full instance listing from runnerd.
func (w *Proxy) BeginListing() {
	w.mutex.Lock()
	defer w.mutex.Unlock()
	w.unlisted = make(map[runstate.InstanceID]struct{}, len(w.byInstance))
	for id := range w.byInstance {
		w.unlisted[id] = struct{}{}
	}
}

// EndListing drops the workers missing from the listing and requests any missing connections.
func (w *Proxy) EndListing() {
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

// connect starts serving the connection that runnerd passed.
func (w *Proxy) connect(to *worker, file *os.File) {
	conn, err := invoke.Open(file)
	if err != nil {
		w.config.Log.Warn("cannot connect to Wasm worker", "workload", to.name, "error", err)
		w.later(to)
		return
	}

	w.mutex.Lock()
	wanted := w.byInstance[to.id] == to && to.conn == nil
	if wanted {
		to.conn = conn
	}

	w.mutex.Unlock()
	if !wanted {
		conn.Close()
		return
	}

	go w.serve(to, conn)
}

// serve reads frames until the connection closes. Workers are untrusted.
func (w *Proxy) serve(to *worker, conn *invoke.Conn) {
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
	}

	retiring := to.retiring
	w.mutex.Unlock()
	if retiring {
		w.drop(to)
		return
	}

	w.later(to)
}

// take handles a frame and returns false to close the connection.
func (w *Proxy) take(to *worker, conn *invoke.Conn, body any) bool {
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

// Close closes all connections.
func (w *Proxy) Close() {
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
	for _, kind := range []string{schema.PrefixWasm, schema.PrefixSpread, schema.PrefixStateful} {
		if bare, found := strings.CutPrefix(name, kind); found {
			return bare
		}
	}
	return name
}
