package wasm

import (
	"context"
	"crypto/sha256"
	"embed"
	"encoding/binary"
	"fmt"
	"io"
	"math/rand/v2"
	"path"
	"time"

	"github.com/tetratelabs/wazero"
	"github.com/tetratelabs/wazero/api"
	"github.com/tetratelabs/wazero/experimental/sysfs"
	"github.com/tetratelabs/wazero/imports/wasi_snapshot_preview1"
	"github.com/tetratelabs/wazero/sys"

	"colloid.net/ipc/invoke"
)

// wasiPermission is errno perm of WASI preview 1.
const wasiPermission = 63

// The logical clock advances by logicalSecond per invocation and logicalStep per read.
const (
	logicalSecond = int64(time.Second)
	logicalStep   = int64(time.Microsecond)
)

// exportWASI registers WASI preview 1, if the module imports it. Functions whose capability is not granted return
// EPERM.
func (w *worker) exportWASI(ctx context.Context, runtime wazero.Runtime) error {
	if !w.engine.module.importsFrom(wasiModule) {
		return nil
	}

	builder := runtime.NewHostModuleBuilder(wasiModule)
	wasi_snapshot_preview1.NewFunctionExporter().ExportFunctions(builder)
	const i32, i64 = api.ValueTypeI32, api.ValueTypeI64

	refuse := func(name string, parameters ...api.ValueType) {
		builder.NewFunctionBuilder().WithGoFunction(
			api.GoFunc(func(_ context.Context, stack []uint64) { stack[0] = wasiPermission }),
			parameters, []api.ValueType{i32}).Export(name)
	}
	if !w.settings.may(capabilityEnv) {
		for _, name := range []string{"args_get", "args_sizes_get", "environ_get", "environ_sizes_get"} {
			refuse(name, i32, i32)
		}
	}

	if !w.settings.may(capabilityClock) {
		refuse("clock_time_get", i32, i64, i32)
		refuse("clock_res_get", i32, i32)
	}

	// In deterministic mode, random_get is seeded from the inputs and needs no capability.
	if !w.settings.may(capabilityRandom) && !w.settings.Deterministic {
		refuse("random_get", i32, i32)
	}

	if len(w.sockets) > 0 {
		if err := w.sockets.export(ctx, runtime, builder); err != nil {
			return err
		}
	}

	_, err := builder.Instantiate(ctx)
	return err
}

// instanceConfig returns an instance's WASI configuration. seed is used only in deterministic mode.
func (w *worker) instanceConfig(seed [32]byte) (wazero.ModuleConfig, error) {
	config := wazero.NewModuleConfig().WithName("").WithStartFunctions()
	if w.settings.may(capabilityStdio) {
		config = config.WithStdout(w.stdout).WithStderr(w.stderr)
	} else {
		config = config.WithStdout(forbidden{}).WithStderr(forbidden{})
	}

	if w.settings.may(capabilityEnv) {
		config = config.WithArgs(append([]string{w.settings.Workload}, w.settings.Arguments...)...)
		for _, variable := range w.settings.Environment {
			name, value := cutVariable(variable)
			config = config.WithEnv(name, value)
		}
	}

	config = w.clocks(config, seed)
	files := wazero.NewFSConfig()
	for _, volume := range w.settings.Volumes {
		if !w.settings.may(capabilityFSRead) {
			break // volumes require the read capability
		}
		guarded, err := openGuarded(volume.Directory, w.settings.may(capabilityFSWrite))
		if err != nil {
			return nil, err
		}
		files = files.(sysfs.FSConfig).WithSysFSMount(guarded, path.Clean(volume.Mount))
	}

	for i := range w.settings.Listeners { // reserves the descriptor in wazero's table
		files = files.WithFSMount(embed.FS{}, fmt.Sprint("/.listener", i))
	}

	if w.settings.Listeners > 0 {
		config = config.WithEnv("LISTEN_FDS", fmt.Sprint(w.settings.Listeners)).
			WithEnv("LISTEN_FDS_FIRST_FD", fmt.Sprint(w.settings.firstListener()))
	}

	return config.WithFSConfig(files), nil
}

func (w *worker) clocks(config wazero.ModuleConfig, seed [32]byte) wazero.ModuleConfig {
	if w.settings.Deterministic {
		return config.
			WithWalltime(func() (int64, int32) {
				now := w.logicalNow()
				return now / logicalSecond, int32(now % logicalSecond)
			}, sys.ClockResolution(logicalStep)).
			WithNanotime(w.logicalNow, sys.ClockResolution(logicalStep)).
			WithNanosleep(func(nanoseconds int64) { w.logical += max(0, nanoseconds) }).
			WithRandSource(rand.NewChaCha8(seed))
	}

	return config.WithSysWalltime().WithSysNanotime().WithNanosleep(w.sleep).WithRandSource(systemRandom{})
}

// logicalNow returns a deterministic module's time: the invocation number in seconds, plus a microsecond per read.
func (w *worker) logicalNow() int64 {
	w.logical += logicalStep
	return w.logical
}

// sleep sleeps, but not past the invocation's deadline.
func (w *worker) sleep(nanoseconds int64) {
	timer := time.NewTimer(time.Duration(max(0, nanoseconds)))
	defer timer.Stop()
	select {
	case <-timer.C:
	case <-w.callContext.Done():
	}
}

func cutVariable(variable string) (name, value string) {
	for i := range variable {
		if variable[i] == '=' {
			return variable[:i], variable[i+1:]
		}
	}
	return variable, ""
}

// seedOf returns the seed of an invocation's randomness: a digest of all its inputs but the key-value space.
func (w *worker) seedOf(call *invoke.Invocation) (seed [32]byte) {
	hash := sha256.New()
	_, _ = io.WriteString(hash, w.settings.Digest)
	write := func(part []byte) {
		hash.Write(binary.BigEndian.AppendUint32(nil, uint32(len(part))))
		hash.Write(part)
	}

	write([]byte(call.Function))
	for _, argument := range call.Arguments {
		write(argument)
	}

	write(binary.BigEndian.AppendUint64(nil, call.Clock))
	hash.Sum(seed[:0])
	return seed
}
