package wasm

import (
	"context"
	"errors"
	"fmt"
	"reflect"
	"strings"
	"unsafe"

	"github.com/tetratelabs/wazero/api"
	"github.com/tetratelabs/wazero/sys"
	"golang.org/x/sys/unix"
)

// The engine grows each call stack by doubling, up to 100 MB, and has no setting to limit it. Deep recursion would get
// the worker OOM-killed instead of trapping. All functions therefore share one fixed-size stack, which is safe because
// only one runs at a time.
const (
	// StackMax is the call stack limit of an invocation, in bytes.
	StackMax = 8 << 20
	// stackDeterministicMax holds DepthMax frames of the maximum size. Only touched pages use memory.
	stackDeterministicMax = 48 << 20
	// stackMapped exceeds the 50,000,000 bytes beyond which the engine refuses to grow a stack.
	stackMapped = 64 << 20
	// stackSlack absorbs writes made just before an overflow is detected.
	stackSlack = 64 << 10
)

// callStack is the stack shared by all of a worker's calls.
type callStack struct {
	region []byte // stackMapped bytes, of which only the last size are used
	size   int
}

func newCallStack(size int) (*callStack, error) {
	region, err := unix.Mmap(-1, 0, stackMapped, unix.PROT_READ|unix.PROT_WRITE,
		unix.MAP_PRIVATE|unix.MAP_ANON|unix.MAP_NORESERVE)
	if err == nil {
		err = unix.Mprotect(region[:stackMapped-size-stackSlack], unix.PROT_NONE)
	}
	if err != nil {
		return nil, fmt.Errorf("set up the module's call stack: %w", err)
	}

	return &callStack{region, size}, nil
}

// errEngine means that the engine's internal stack layout has changed.
var errEngine = errors.New("cannot limit the call stack size of the Wasm engine")

// give makes function use this stack. It depends on the internals of the pinned wazero version and returns an error if
// they differ. Host and interpreted functions are unaffected.
func (s *callStack) give(function api.Function) error {
	value := reflect.ValueOf(function)
	if value.Kind() != reflect.Pointer || value.Elem().Type().Name() != "callEngine" ||
		!strings.HasSuffix(value.Elem().Type().PkgPath(), "/wazevo") {
		return nil
	}

	engine := value.Elem()
	stack, top := engine.FieldByName("stack"), engine.FieldByName("stackTop")
	context := engine.FieldByName("execCtx")
	hasStack := stack.IsValid() && stack.Type() == reflect.TypeFor[[]byte]()

	hasTop := top.IsValid() && top.Kind() == reflect.Uintptr
	if !hasStack || !hasTop || context.Kind() != reflect.Struct {
		return errEngine
	}

	bottom := context.FieldByName("stackBottomPtr")
	if !bottom.IsValid() || bottom.Type() != reflect.TypeFor[*byte]() {
		return errEngine
	}

	last := uintptr(unsafe.Pointer(&s.region[len(s.region)-1]))
	*(*[]byte)(unsafe.Pointer(stack.UnsafeAddr())) = s.region
	*(*uintptr)(unsafe.Pointer(top.UnsafeAddr())) = last &^ 15
	*(**byte)(unsafe.Pointer(bottom.UnsafeAddr())) = &s.region[len(s.region)-s.size]
	return nil
}

// clear releases the stack's memory. No function may be running.
func (s *callStack) clear() {
	_ = unix.Madvise(s.region[len(s.region)-s.size-stackSlack:], unix.MADV_DONTNEED) // a failure only wastes memory
}

// exported finds an exported function, with the worker's stack; nil if there is none.
func (w *worker) exported(instance api.Module, name string) (api.Function, error) {
	function := instance.ExportedFunction(name)
	if function == nil {
		return nil, nil
	}
	return function, w.engine.stack.give(function)
}

// begin runs the start function and _initialize, if present. The engine would otherwise run them on its own stacks.
func (w *worker) begin(ctx context.Context, instance api.Module) error {
	names := []string{startSectionExport}
	if w.engine.module.Style == StyleFunctions {
		names = append(names, initializeExport)
	}

	for _, name := range names {
		function, err := w.exported(instance, name)
		if err == nil && function != nil {
			_, err = function.Call(ctx)
		}

		var exit *sys.ExitError
		if errors.As(err, &exit) && exit.ExitCode() == 0 {
			return nil // a clean proc_exit
		}
		if err != nil {
			w.engine.stack.clear()
			return err
		}
	}

	return nil
}
