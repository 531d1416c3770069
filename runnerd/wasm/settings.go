package wasm

import (
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"os"
	"path"
	"time"

	"golang.org/x/sys/unix"
)

// Argument is the worker's subcommand, and Program the name of its standalone binary.
const (
	Argument = "wasm-worker"
	Program  = "runnerd-wasm"
)

// Extra descriptors of the worker, in the order in which runnerd passes them; the shim says where the
// first one is.
const (
	ExtraSettings = 0 // memory file with the Settings
	ExtraModule   = 1 // the module, read-only
	ExtraListener = 2 // listening SOCK_SEQPACKET socket on which runnerd makes connections
	ExtraCount    = 3
)

// Exit codes of the worker itself. A service's own code passes through.
const (
	ExitModule = 125 // the module cannot run; the last line of the log that begins with ReasonPrefix says why
	ExitTrap   = 134 // the service trapped
)

// LoadedMark is the file that a worker creates in its cache directory when it is ready for invocations. After
// LoadTimeout, a running worker is assumed ready, because it may be unable to write.
const (
	LoadedMark  = "loaded"
	LoadTimeout = compileTimeout + 10*time.Second
)

// ReasonPrefix marks the log line in which a worker explains its exit.
const ReasonPrefix = "colloid-wasm: "

const settingsSizeMax = 2 << 20

// Volume is a directory that the module finds at Mount.
type Volume struct {
	Directory string // path in the worker
	Mount     string // path seen by the module
}

// Settings configures a worker.
type Settings struct {
	Workload       string // name for messages
	Digest         string // the module's SHA-256 in hexadecimal
	Capabilities   uint32 // workload.Capability...
	Deterministic  bool
	MemoryPages    uint32 // memory limit in 64 KiB pages
	Arguments      []string
	Environment    []string
	Volumes        []Volume
	Listeners      int    // number of TCP listeners, inherited from ExtraCount on
	CacheDirectory string // "" = no cache
	CacheKey       []byte // MAC key for cache entries
	CompileOnly    bool   // fill the cache and exit without running the module
}

// Capability bits. A test checks that they match those of package workload.
const (
	capabilityKVRead  = 1 << 0
	capabilityKVWrite = 1 << 1
	capabilityMetrics = 1 << 2
	capabilityStreams = 1 << 3
	capabilityFSRead  = 1 << 4
	capabilityFSWrite = 1 << 5
	capabilityClock   = 1 << 6
	capabilityRandom  = 1 << 7
	capabilityEnv     = 1 << 8
	capabilityStdio   = 1 << 9
)

func (s *Settings) may(capability uint32) bool { return s.Capabilities&capability != 0 }

func (s *Settings) check() error {
	if s.MemoryPages == 0 || s.MemoryPages > pagesMax {
		return fmt.Errorf("settings: invalid memory size of %d pages", s.MemoryPages)
	}

	hasCache := s.CacheDirectory != "" && len(s.CacheKey) > 0
	if s.CompileOnly && (!hasCache || len(s.Volumes) > 0) {
		return errors.New("settings: compile-only mode needs a cache directory and key")
	}
	if s.Deterministic && len(s.Volumes) > 0 {
		return errors.New("a deterministic module cannot have volumes: their contents are not part of an invocation's input")
	}

	for _, v := range s.Volumes {
		if !path.IsAbs(v.Mount) || !path.IsAbs(v.Directory) {
			return fmt.Errorf("settings: invalid volume %q at %q", v.Directory, v.Mount)
		}
	}

	return nil
}

// File puts the settings into a sealed memory file, to be passed to the worker.
func (s *Settings) File() (*os.File, error) {
	raw, err := json.Marshal(s)
	if err != nil || len(raw) > settingsSizeMax {
		return nil, fmt.Errorf("settings take %d bytes, expected at most %d", len(raw), settingsSizeMax)
	}

	fd, err := unix.MemfdCreate("colloid-wasm", unix.MFD_CLOEXEC|unix.MFD_ALLOW_SEALING)
	if err != nil {
		return nil, fmt.Errorf("create memfd: %w", err)
	}

	file := os.NewFile(uintptr(fd), "settings")
	_, err = file.WriteAt(raw, 0)
	if err == nil {
		_, err = unix.FcntlInt(uintptr(fd), unix.F_ADD_SEALS,
			unix.F_SEAL_SHRINK|unix.F_SEAL_GROW|unix.F_SEAL_WRITE|unix.F_SEAL_SEAL)
	}
	if err != nil {
		file.Close()
		return nil, fmt.Errorf("create memfd: %w", err)
	}

	return file, nil
}

func readSettings(file io.ReaderAt) (*Settings, error) {
	raw, err := io.ReadAll(io.NewSectionReader(file, 0, settingsSizeMax+1))
	if err != nil {
		return nil, fmt.Errorf("settings: %w", err)
	}

	s := &Settings{}
	if err := json.Unmarshal(raw, s); err != nil {
		return nil, fmt.Errorf("settings: %w", err)
	}
	if err := s.check(); err != nil {
		return nil, err
	}

	return s, nil
}

// firstListener returns the module's descriptor of the first listener, which follows the preopened directories.
func (s *Settings) firstListener() int {
	if s.may(capabilityFSRead) {
		return 3 + len(s.Volumes)
	}
	return 3
}
