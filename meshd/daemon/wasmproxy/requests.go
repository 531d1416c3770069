package wasmproxy

import (
	"cmp"
	"context"
	"errors"
	"maps"
	"slices"
	"strings"
	"time"

	"colloid.net/internal/ratelimit"
	"colloid.net/internal/workload"
	"colloid.net/ipc/api"
	"colloid.net/ipc/invoke"
	"colloid.net/meshd/cell"
	"colloid.net/meshd/daemon/apiserver"
)

// account holds a workload's rate limits and metrics, shared by its local instances.
type account struct {
	reads, writes, metrics, streams rate
	values                          map[string]float64 // metric values
}

// epoch is the origin of the rate limits' clock.
var epoch = time.Now()

// rate is a rate limit with a burst of one second.
type rate struct{ tokens ratelimit.Bucket }

func (r *rate) take(perSecond, count int) bool {
	now, limit := int64(time.Since(epoch)), ratelimit.PerSecond(perSecond, perSecond)
	ok := r.tokens.Has(now, limit, 1)
	if ok {
		r.tokens.Spend(now, limit, count) // a large request may overdraw the bucket
	}
	return ok
}

// accountOf returns a workload's account, creating it if needed. The caller holds the lock.
func (w *Proxy) accountOf(name string) *account {
	a := w.accounts[name]
	if a == nil {
		a = &account{values: map[string]float64{}}
		w.accounts[name] = a
	}
	return a
}

// Invoke handles a WASM_INVOKE API request on the client's goroutine.
func (w *Proxy) Invoke(ctx context.Context, payload []byte) apiserver.Response {
	refuse := func(errno uint16, text string) apiserver.Response {
		return apiserver.Response{Status: api.Error, Errno: errno, Text: text}
	}
	name, call, err := invoke.ParseCall(payload)
	if err != nil {
		return refuse(api.ErrorInvalid, "malformed invoke request")
	}

	name = bareName(name)
	result, why := w.call(ctx, name, call)
	if why != absenceNone {
		return w.elsewhere(ctx, name, call, why)
	}
	if result.Errno != 0 {
		return refuse(deadlineErrno(result.Errno), name+": "+string(result.Output))
	}

	return apiserver.Response{Status: api.OK, Payload: invoke.AppendOutcome(nil, result)}
}

// elsewhere forwards an invocation that no local worker accepted, or explains why no cell can run it.
func (w *Proxy) elsewhere(ctx context.Context, name string, call *invoke.Invocation, why absence) apiserver.Response {
	response, began := w.forward(ctx, name, call)
	if began {
		return response
	}

	refuse := func(errno uint16, text string) apiserver.Response {
		return apiserver.Response{Status: api.Error, Errno: errno, Text: text}
	}
	text := why.refusal(name, "this cell")

	switch {
	case why == absenceBusy:
		return refuse(api.ErrorAgain, text)
	case response.Errno != 0: // the most informative error from a peer
		return response
	}

	known, again := "", false
	answered := w.onReactor(ctx, func() { known, again = w.config.Workloads.WhyNotInvoked(name) })
	switch {
	case !answered:
		return refuse(api.ErrorBusy, cmp.Or(text, "the daemon is stopping"))
	case known != "" && !again && why == absenceMissing:
		return refuse(api.ErrorNotFound, known)
	case text == "":
		text = known
	}

	return refuse(api.ErrorAgain, text)
}

// deadlineErrno translates a worker's error number to that of a reply.
func deadlineErrno(errno uint16) uint16 {
	if errno == invoke.ErrorTimeout {
		return api.ErrorDeadline
	}
	return errno
}

// onReactor runs f on the reactor goroutine and waits. It returns false if the daemon stops or ctx is done. f may still
// run after that, so the caller must not read its results.
func (w *Proxy) onReactor(ctx context.Context, f func()) bool {
	done := make(chan struct{})
	w.config.Post(func() {
		f()
		close(done)
	})

	select {
	case <-done:
		return true
	case <-w.config.Stopped:
	case <-ctx.Done():
	}

	return false
}

// answer handles a worker's request. It runs on its own goroutine.
func (w *Proxy) answer(to *worker, conn *invoke.Conn, request *invoke.Request) {
	var answers []*invoke.Answer
	switch errno := w.admit(to, request); {
	case errno != 0:
		answers = []*invoke.Answer{{Errno: errno}}
	case request.Operation.IsStream():
		answers = []*invoke.Answer{w.streamRequest(to, conn, request)}
	case request.Operation == invoke.OperationSnapshot:
		answers = w.snapshot(to)
	case request.Operation == invoke.OperationGet:
		answers = []*invoke.Answer{w.read(to, request)}
	default:
		answers = []*invoke.Answer{{Errno: w.write(to, request)}}
	}

	w.mutex.Lock()
	to.requests--
	w.mutex.Unlock()
	for _, answer := range answers {
		answer.ID = request.ID
		if conn.Send(answer) != nil {
			return // the reader handles the broken connection
		}
	}
}

// admit checks permissions and rate limits. The worker checks them too, but may be compromised.
func (w *Proxy) admit(to *worker, request *invoke.Request) uint16 {
	w.mutex.Lock()
	defer w.mutex.Unlock()

	needed, a := workload.CapabilityKVRead, w.accountOf(to.name)
	used, perSecond := &a.reads, invoke.ReadsPerSecond
	switch {
	case request.Operation == invoke.OperationSet || request.Operation == invoke.OperationDelete:
		needed, used, perSecond = workload.CapabilityKVWrite, &a.writes, invoke.WritesPerSecond
	case request.Operation.IsStream():
		needed, used, perSecond = workload.CapabilityStreams, &a.streams, invoke.StreamsPerSecond
	}

	switch {
	case to.capabilities&needed == 0:
		return invoke.ErrorPermission
	case request.Operation.IsStream() && request.Operation != invoke.OperationStreamOpen:
		return 0 // limited by the stream window
	case !used.take(perSecond, 1):
		return invoke.ErrorTryAgain
	}

	return 0
}

// read returns a value and saves its causal context for the instance's next write.
func (w *Proxy) read(to *worker, request *invoke.Request) *invoke.Answer {
	var value cell.Value
	err := cell.ErrValueLater
	if !w.onReactor(context.Background(), func() {
		value, err = w.config.Cell.ReadValue(to.name, request.Key, int(request.Index))
	}) {
		return &invoke.Answer{Errno: invoke.ErrorTryAgain}
	}

	w.remember(to, request.Key, value.Seen)
	if err != nil {
		return &invoke.Answer{Errno: errnoOf(err), Siblings: uint16(min(value.Siblings, 1<<16-1))}
	}

	return &invoke.Answer{Siblings: uint16(min(value.Siblings, 1<<16-1)), Value: value.Data}
}

// remember saves the context of a read. The table is cleared at KeysMax keys, which at worst creates siblings.
func (w *Proxy) remember(to *worker, key string, seen []byte) {
	w.mutex.Lock()
	defer w.mutex.Unlock()
	if len(to.seen) >= invoke.KeysMax {
		clear(to.seen)
	}
	to.seen[key] = seen
}

func (w *Proxy) write(to *worker, request *invoke.Request) uint16 {
	w.mutex.Lock()
	seen := to.seen[request.Key]
	w.mutex.Unlock()
	stored := make(chan error, 1)
	d := w.config
	d.Post(func() {
		d.Cell.WriteValue(d.Now(), to.name, request.Key, request.Value, seen, invoke.KeysMax,
			func(err error) { stored <- err })
	})

	select {
	case err := <-stored:
		return errnoOf(err)
	case <-d.Stopped:
		return invoke.ErrorTryAgain
	}
}

// snapshot returns a consistent copy of the workload's keys.
func (w *Proxy) snapshot(to *worker) []*invoke.Answer {
	answers := []*invoke.Answer{{}}
	count := 0
	if !w.onReactor(context.Background(), func() {
		w.config.Cell.ReadValues(to.name, func(key string, value cell.Value) {
			count++
			if count > invoke.KeysMax || len(key) > invoke.KeyMax {
				return // concurrent writes on other cells can exceed the limit
			}

			last := answers[len(answers)-1]
			if len(last.Value)+len(key)+len(value.Data)+3 > invoke.OutputMax {
				last.More = true
				last = &invoke.Answer{}
				answers = append(answers, last)
			}

			last.Value = invoke.AppendPair(last.Value, key, value.Data)
			w.remember(to, key, value.Seen)
		})
	}) {
		return []*invoke.Answer{{Errno: invoke.ErrorTryAgain}}
	}

	w.mutex.Lock()
	w.accountOf(to.name).reads.take(invoke.ReadsPerSecond, count/16)
	w.mutex.Unlock()
	return answers
}

func errnoOf(err error) uint16 {
	switch {
	case err == nil:
		return 0
	case errors.Is(err, cell.ErrValueAbsent):
		return invoke.ErrorNotFound
	case errors.Is(err, cell.ErrValueKey):
		return invoke.ErrorInvalid
	case errors.Is(err, cell.ErrValueQuota):
		return invoke.ErrorNoSpace
	case errors.Is(err, cell.ErrValueLater):
		return invoke.ErrorTryAgain
	}

	return invoke.ErrorIO
}

// measure records a worker's metric. The caller holds the lock.
func (w *Proxy) measure(to *worker, metric *invoke.Metric) {
	a := w.accountOf(to.name)
	_, known := a.values[metric.Name]
	permitted := to.capabilities&workload.CapabilityMetrics != 0
	tooManyNames := !known && len(a.values) >= invoke.MetricNamesMax
	if !permitted || tooManyNames || !a.metrics.take(invoke.MetricsPerSecond, 1) {
		return
	}
	a.values[metric.Name] = metric.Value
}

// Metrics returns the modules' latest metric values. It runs on the reactor goroutine.
func (w *Proxy) Metrics() []api.Metric {
	w.mutex.Lock()
	defer w.mutex.Unlock()

	var list []api.Metric
	for _, name := range slices.Sorted(maps.Keys(w.accounts)) {
		values := w.accounts[name].values
		for _, metric := range slices.Sorted(maps.Keys(values)) {
			list = append(list, api.Metric{
				Name: "colloid_workload_" + strings.ReplaceAll(name, "-", "_") + "_" + metric,
				Help: "emitted by workload " + name, Kind: "gauge", Value: values[metric],
			})
		}
	}

	return list
}
