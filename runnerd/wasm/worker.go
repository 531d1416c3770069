package wasm

import (
	"context"
	"errors"
	"fmt"
	"io"
	"os"
	"os/signal"
	"path/filepath"
	"runtime"
	"runtime/debug"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"github.com/tetratelabs/wazero/api"
	"github.com/tetratelabs/wazero/sys"
	"golang.org/x/sys/unix"

	"colloid.net/ipc/invoke"
)

// worker holds the state of the Wasm worker process.
type worker struct {
	settings *Settings
	engine   *engine
	log      io.Writer // the worker's own messages
	stdout   io.Writer // the module's standard output
	stderr   io.Writer
	sockets  sockets
	connection

	// executor is held while running or instantiating the module. It guards the fields below.
	executor sync.Mutex

	instance     api.Module   // reused across invocations; nil until needed
	function     api.Function // the export called last, or nil
	functionName string
	watchdog     watchdog
	invocations  uint64
	callContext  context.Context // limits blocking host calls
	call         *invoke.Invocation
	output       []byte
	metrics      []*invoke.Metric
	view         view
	logical      int64
	streams      map[uint32]moduleStream // the instance's open streams, by handle
	lastStream   uint32
	rates        struct{ reads, writes, metrics bucket }
}

func newWorker(settings *Settings, log io.Writer) *worker {
	w := &worker{
		settings: settings, log: log, stdout: os.Stdout, stderr: os.Stderr, callContext: context.Background(),
	}
	w.connection.queue = make(chan task, invoke.InvocationsMax)
	w.rates.reads = newBucket(invoke.ReadsPerSecond)
	w.rates.writes = newBucket(invoke.WritesPerSecond)
	w.rates.metrics = newBucket(invoke.MetricsPerSecond)
	return w
}

// Main implements "runnerd wasm-worker". first is the number of the first extra descriptor. It returns the exit status.
func Main(first int) int {
	signals := make(chan os.Signal, 1)
	signal.Notify(signals, unix.SIGTERM, unix.SIGINT)
	go func() {
		<-signals
		if w := stoppable.Load(); w != nil {
			w.finish()
		}
		os.Exit(0)
	}()

	code, err := serve(first)
	if err != nil {
		fmt.Fprintf(os.Stderr, "%s%s\n", ReasonPrefix, strings.ReplaceAll(err.Error(), "\n", " "))
	}

	return code
}

// stoppable holds the worker once it accepts invocations, so that a stop signal can drain it.
var stoppable atomic.Pointer[worker]

// finishDelay is how long a stopping worker waits for invocations that meshd sent before it learned of the stop.
const finishDelay = 100 * time.Millisecond

// finish completes the queued invocations and returns with the executor locked. It relies on their deadlines and
// runnerd's grace period for a time limit.
func (w *worker) finish() {
	for range time.Tick(finishDelay) {
		w.executor.Lock()
		if w.undone.Load() == 0 {
			return
		}
		w.executor.Unlock()
	}
}

func serve(first int) (int, error) {
	settingsFile := os.NewFile(uintptr(first+ExtraSettings), "settings")
	settings, err := readSettings(settingsFile)
	settingsFile.Close()
	if err != nil {
		return ExitModule, err
	}
	if err := confine(true); err != nil {
		return ExitModule, err
	}

	w := newWorker(settings, os.Stderr)
	w.sockets = sockets{}
	for i := range settings.Listeners {
		w.sockets[uint32(settings.firstListener()+i)] = first + ExtraCount + i
	}

	if settings.CompileOnly {
		return w.compileOnly(first + ExtraModule)
	}

	guard := time.AfterFunc(compileTimeout, endSlowCompilation)
	if err := w.load(first + ExtraModule); err != nil {
		return ExitModule, err
	}

	guard.Stop()
	if settings.Listeners > 0 && w.engine.module.Style != StyleService {
		return ExitModule, errors.New("only a service (a module that exports _start) can serve a port: remove port")
	}
	if settings.CacheDirectory != "" { // runnerd omits the cache if the disk is full
		_ = os.WriteFile(filepath.Join(settings.CacheDirectory, LoadedMark), nil, 0o600)
	}
	if err := confine(len(settings.Volumes) > 0); err != nil {
		return ExitModule, err
	}

	w.executor.Lock() // block invocations until the module is instantiated
	listener := os.NewFile(uintptr(first+ExtraListener), "listener")
	w.accept(listener, invoke.Hello{
		Style: invoke.Style(w.engine.module.Style), Deterministic: settings.Deterministic,
	})
	if w.engine.module.Style == StyleService {
		w.refuseInvocations()
		return w.runService(context.Background())
	}

	instance, err := w.instantiate(context.Background(), [32]byte{})
	if err != nil {
		return ExitModule, err
	}

	if settings.Deterministic {
		_ = instance.Close(context.Background()) // created only to check that instantiation works
	} else {
		w.instance = instance
	}

	runtime.GC()
	debug.FreeOSMemory()
	w.executor.Unlock()
	stoppable.Store(w)

	for t := range w.queue {
		w.perform(t)
	}

	return 0, nil
}

// perform runs one invocation from meshd and sends the result before the output buffer is reused.
func (w *worker) perform(t task) {
	w.executor.Lock()
	defer w.executor.Unlock()
	_ = t.connection.Send(w.execute(t.call)) // fails only if meshd has disconnected
	w.undone.Add(-1)
}

// endSlowCompilation exits the worker if compiling takes too long, because compilation cannot be interrupted.
func endSlowCompilation() {
	fmt.Fprintf(os.Stderr, "%sthe module takes longer than %v to compile: raise its cpu or mem\n",
		ReasonPrefix, compileTimeout)
	os.Exit(ExitModule)
}

// load reads and compiles the module.
func (w *worker) load(descriptor int) error {
	file := os.NewFile(uintptr(descriptor), "module")
	binary, err := io.ReadAll(io.NewSectionReader(file, 0, ModuleSizeMax+1))
	file.Close()
	if err != nil {
		return fmt.Errorf("read the module: %w", err)
	}

	// The module's own memory is still unused, and a large compilation would otherwise spend its time in the GC.
	limit := debug.SetMemoryLimit(-1)
	defer debug.SetMemoryLimit(debug.SetMemoryLimit(max(limit, limit+int64(w.settings.MemoryPages)<<16*3/4)))

	return w.open(context.Background(), binary, false)
}

// refuseInvocations rejects all invocations of a service module.
func (w *worker) refuseInvocations() {
	go func() {
		for t := range w.queue {
			_ = t.connection.Send(serviceRefusal(t.call))
		}
	}()
}

func serviceRefusal(call *invoke.Invocation) *invoke.Result {
	return &invoke.Result{ID: call.ID, Errno: invoke.ErrorUnsupported,
		Output: []byte("the module is a service (it exports _start) and cannot be invoked")}
}

// runService runs the module's _start function. The worker exits with the module's exit code.
func (w *worker) runService(ctx context.Context) (int, error) {
	instance, err := w.instantiate(ctx, [32]byte{})
	if err != nil {
		return ExitModule, err
	}
	defer instance.Close(ctx)

	function, err := w.exported(instance, startExport)
	if err != nil {
		return ExitModule, err
	}

	_, err = function.Call(ctx)
	var exit *sys.ExitError
	switch {
	case err == nil:
		return 0, nil
	case errors.As(err, &exit):
		return int(exit.ExitCode() & 0xff), nil
	}

	return ExitTrap, fmt.Errorf("trapped: %s", firstLine(err))
}
