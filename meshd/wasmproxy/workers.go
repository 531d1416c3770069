package wasmproxy

import (
	"bytes"
	"os"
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
	// attachRetry is how long after a lost connection, or one that could not be asked for, the next is.
	attachRetry = time.Second
)

// Proxy is the registry of this cell's Wasm workers: the connections over which invocations go to them
// and requests for their key-value spaces come (ipc/invoke). Connections are made by runnerd when it is
// asked to, and then work without it. Requests of the command socket go from their client's goroutine to the
// worker and back, without the reactor's; only key-value requests need the cell and so its goroutine.
type Proxy struct {
	config Config
	hosts  func(key string) []wire.CellID // cell.Hosts

	// Of the reactor's goroutine: how many invocations of other cells are under way here, how many of this cell
	// were sent to others, and how many streams this cell's modules have.
	serving   int
	forwarded uint64
	streams   int // of modules
	// unlisted are those that the list under way has not named yet, nil outside of one.
	unlisted map[reconcile.InstanceID]struct{}

	mutex      sync.Mutex // guards what follows; never held while anything is sent
	byInstance map[reconcile.InstanceID]*worker
	accounts   map[string]*account // by workload
	guarded    bool                // expire will run
}

// waiter is who waits for a result, and until when.
type waiter struct {
	result chan *invoke.Result // with room for one
	until  time.Time
}

// worker is one instance and, once connected says so, its connection. It is replaced, not changed, when the
// instance has another process.
type worker struct {
	id           reconcile.InstanceID
	pid          uint32
	ticks        uint64
	name         string // of the workload, without its kind
	capabilities uint32
	requesting   bool // a request for a connection is pending
	conn         *invoke.Conn
	connected    bool // its Hello has come
	// retiring: it is being stopped. It gets nothing more to do, and the results of what it has.
	retiring bool

	nextID   uint64 // of invocations
	pending  map[uint64]waiter
	requests int               // under way
	seen     map[string][]byte // what the last read of each key saw (F148)

	streams map[uint16]*moduleStream // of the reactor's goroutine, not under the lock
}

// Observe looks at what runnerd reports of an instance. It runs on the reactor's goroutine.
func (w *Proxy) Observe(actual *reconcile.Actual) {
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

// drop forgets a worker and ends its connection; whoever waits for it is told.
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

// retire takes a worker that is being stopped out of the choice. What it has been sent it still
// does (its stop_grace is for that), so the connection stays until it ends. false: there is nothing to wait for.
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

// disconnect takes the connection from a worker and gives it back to be closed. The caller holds the lock.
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

// BeginListing begins: a runnerd that has connected, or has lost count of what is gone, names all instances.
func (w *Proxy) BeginListing() {
	w.mutex.Lock()
	defer w.mutex.Unlock()
	w.unlisted = make(map[reconcile.InstanceID]struct{}, len(w.byInstance))
	for id := range w.byInstance {
		w.unlisted[id] = struct{}{}
	}
}

// EndListing ends it: what was not named does not exist. It asks for all connections that are missing.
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

// serve reads from a worker until the connection ends. What a worker sends is as hostile as what it runs.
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

// take handles one frame; false ends the connection.
func (w *Proxy) take(to *worker, conn *invoke.Conn, body any) bool {
	w.mutex.Lock()
	defer w.mutex.Unlock()
	if to.conn != conn {
		return false
	}
	if _, is := body.(*invoke.Hello); is != !to.connected {
		return false // the first frame is a Hello and no other is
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
			return false // an honest worker has one under way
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

// Close ends all connections.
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

// bareName accepts "thumbs" and "wasm.thumbs": workloads of all kinds share their names.
func bareName(name string) string {
	for _, kind := range []string{state.PrefixWasm, state.PrefixSpread, state.PrefixStateful} {
		if bare, found := strings.CutPrefix(name, kind); found {
			return bare
		}
	}
	return name
}
