package wasmproxy

import (
	"bytes"
	"errors"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"colloid.net/internal/testenv"
	"colloid.net/ipc/api"
	"colloid.net/ipc/invoke"
	"colloid.net/meshd/cell"
	"colloid.net/meshd/mesh/stream"
	"colloid.net/meshd/mesh/wire"
)

// elsewhere makes a cell treat the given peers as hosts of every workload.
func (r *running) elsewhere(hosts ...wire.CellID) {
	r.inspect(func(*cell.Cell) {
		r.proxy.hosts = func(string) []wire.CellID { return hosts }
	})
}

// waitIdle waits until no invocation and no stream is left.
func waitIdle(t *testing.T, cells ...*running) {
	t.Helper()
	testenv.Eventually(t, "nothing is left of the invocations", func() bool {
		left := 0
		for _, r := range cells {
			r.inspect(func(c *cell.Cell) { left += c.Streams().Len() + r.proxy.serving })
		}
		return left == 0
	})
}

func refusedWith(t *testing.T, err error, errno uint16, text string) {
	t.Helper()
	var reply *api.ReplyError
	if !errors.As(err, &reply) || reply.Errno != errno || !strings.Contains(reply.Text, text) {
		t.Fatalf("%v, expected errno %d with %q", err, errno, text)
	}
}

// A forwarded invocation returns the remote output, trap, timeout or error.
// Covers: F144.
func TestInvocationsReachOtherCells(t *testing.T) {
	testenv.Full(t)
	a, b, target := pair(t)
	a.elsewhere(target)
	_, err := a.invoke("w", "f", "x")
	refusedWith(t, err, api.ErrorNotFound, "no workload is named \"w\"") // b's instance is gone and the workload is unknown
	f := b.connectWorker("wasm.w", 0, 0)
	f.hello()
	b.connected("w")
	var deadline atomic.Uint32

	go func() {
		for {
			body, err := f.receive()
			if err != nil {
				return
			}

			v := body.(*invoke.Invocation)
			deadline.Store(v.Milliseconds)
			result := &invoke.Result{ID: v.ID, Status: 7, Output: append([]byte(v.Function+" "), v.Arguments[0]...)}
			switch v.Function {
			case "trap":
				result.Errno, result.Output = invoke.ErrorIO, []byte("trapped")
			case "late":
				result.Errno, result.Output = invoke.ErrorTimeout, []byte("too late")
			case "large":
				result.Output = bytes.Repeat([]byte("o"), invoke.OutputMax)
			}

			_ = f.conn.Send(result)
		}
	}()

	large := strings.Repeat("a", invoke.ArgumentSum)
	for _, argument := range []string{"x", large} {
		if output, err := a.invoke("wasm.w", "f", argument); err != nil || string(output) != "f "+argument {
			t.Fatalf("%.80q, %v", output, err)
		}
	}

	if deadline.Load() != 100 {
		t.Errorf("the deadline arrived as %d ms", deadline.Load())
	}
	if output, err := a.invoke("w", "large", "x"); err != nil || len(output) != invoke.OutputMax {
		t.Fatalf("%d bytes, %v", len(output), err)
	}

	_, err = a.invoke("w", "trap", "x")
	refusedWith(t, err, invoke.ErrorIO, "trapped")
	_, err = a.invoke("w", "late", "x")
	refusedWith(t, err, api.ErrorDeadline, "too late")

	// An unreachable cell is skipped, and the next one responds.
	a.elsewhere(^target, target)
	for range 2 {
		if output, err := a.invoke("w", "f", "y"); err != nil || string(output) != "f y" {
			t.Fatalf("%q, %v", output, err)
		}
	}

	a.elsewhere()
	_, err = a.invoke("w", "f", "x")
	refusedWith(t, err, api.ErrorNotFound, "no workload is named")
	waitIdle(t, a, b)
}

// Invocations are forwarded while the local instance is starting or busy. With no alternative, the error names the
// state and the cell.
// Covers: F144.
func TestForwardWhenLocalInstanceUnavailable(t *testing.T) {
	a, b, target := pair(t)
	own := a.connectWorker("wasm.w", 0, 0) // without a Hello, the worker counts as starting
	a.elsewhere(target)
	_, err := a.invoke("w", "f", "x")
	refusedWith(t, err, api.ErrorAgain, "the instance of w on this cell is starting")
	f := b.connectWorker("wasm.w", 0, 0)
	_, err = a.invoke("w", "f", "x")
	refusedWith(t, err, api.ErrorAgain, "the instance of w on cell "+target.String()+" is starting")
	f.hello()
	b.connected("w")
	go f.echo()

	for range 3 {
		if output, err := a.invoke("w", "f", "x"); err != nil || string(output) != "f x" {
			t.Fatalf("%q, %v", output, err)
		}
	}

	own.hello()
	a.connected("w")
	fill := func(r *running) (empty func()) {
		w := r.proxy
		w.mutex.Lock()
		defer w.mutex.Unlock()

		for _, one := range w.byInstance {
			for id := range uint64(invoke.InvocationsMax) {
				one.pending[1<<40+id] = waiter{make(chan *invoke.Result, 1), time.Now().Add(time.Hour)}
			}
		}

		return func() {
			w.mutex.Lock()
			defer w.mutex.Unlock()
			for _, one := range w.byInstance {
				for id := range uint64(invoke.InvocationsMax) {
					delete(one.pending, 1<<40+id)
				}
			}
		}
	}

	emptyOwn := fill(a)
	if output, err := a.invoke("w", "f", "y"); err != nil || string(output) != "f y" {
		t.Fatalf("%q, %v", output, err)
	}

	empty := fill(b)
	_, err = a.invoke("w", "f", "y")
	refusedWith(t, err, api.ErrorAgain, "this cell already has 64 invocations pending")
	emptyOwn()
	a.proxy.drop(a.proxy.byInstance[own.actual.ID])
	_, err = a.invoke("w", "f", "y")
	refusedWith(t, err, api.ErrorAgain, "on cell "+target.String()+" already has 64 invocations pending")
	empty()
	waitIdle(t, a, b)
}

// A call whose worker exits is not retried, since it may have had side effects.
// Covers: F144.
func TestAForwardedCallRunsOnce(t *testing.T) {
	a, b, target := pair(t)
	a.elsewhere(target, target, target)
	f := b.connectWorker("wasm.w", 0, 0)
	f.hello()
	b.connected("w")
	var calls atomic.Int32

	go func() {
		_, _ = f.receive()
		calls.Add(1)
		f.conn.Close()
	}()

	_, err := a.invoke("w", "f", "x")
	refusedWith(t, err, invoke.ErrorGone, "exited while")
	if calls.Load() != 1 {
		t.Fatalf("%d calls", calls.Load())
	}

	waitIdle(t, a, b)
}

// Malformed requests close their stream, and at most forwardsMax calls run at once.
// Covers: F144.
func TestForwardedCallsAreBounded(t *testing.T) {
	a, b, target := pair(t)
	call := invoke.AppendCall(nil, "w", &invoke.Invocation{Function: "f"})
	for name, request := range map[string][]byte{
		"another name": invoke.AppendCall(nil, "v", &invoke.Invocation{Function: "f"}),
		"cut":          call[:len(call)-1],
		"nothing":      {},
		"too long":     make([]byte, api.RequestMax+1),
	} {
		c := dialStreams(t, a)
		open := api.StreamOpen{Kind: api.StreamInvoke, Cell: uint64(target), Name: "wasm.w"}
		if err := c.Open(open); err != nil {
			t.Fatal(err)
		}

		_ = c.Write(0, request)
		_ = c.CloseWrite(0)
		for {
			event := next(t, c)
			if len(event.Data) > 0 || event.Closed && event.Err == nil {
				t.Fatalf("%s: %+v", name, event)
			}
			if event.Closed {
				break
			}
		}
	}

	waitIdle(t, a, b)
	b.inspect(func(*cell.Cell) { b.proxy.serving = forwardsMax })
	a.elsewhere(target)
	_, err := a.invoke("w", "f", "x")
	refusedWith(t, err, api.ErrorBusy, stream.ReasonBusy.String())
	b.inspect(func(*cell.Cell) { b.proxy.serving = 0 })
}

// Covers: F144.
func TestUnresponsiveWorkerTimesOut(t *testing.T) {
	testenv.Full(t)
	r := startDaemon(t)
	f := r.connectWorker("wasm.w", 0, 0)
	f.hello()
	r.connected("w")
	done := make(chan error, 1)
	go func() {
		_, err := r.invoke("w", "f", "x")
		done <- err
	}()
	if _, err := f.receive(); err != nil {
		t.Fatal(err)
	}

	w := r.proxy
	w.mutex.Lock()
	for id, waiting := range w.byInstance[f.actual.ID].pending {
		waiting.until = time.Now()
		w.byInstance[f.actual.ID].pending[id] = waiting
	}

	w.mutex.Unlock()
	refusedWith(t, <-done, api.ErrorDeadline, "does not answer")
}
