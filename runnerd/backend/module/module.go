// Package module runs WebAssembly modules in worker processes and manages their compilation caches.
package module

import (
	"context"
	"crypto/hmac"
	"crypto/rand"
	"crypto/sha256"
	"encoding/binary"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"net"
	"net/url"
	"os"
	"path/filepath"
	"strconv"
	"time"

	"golang.org/x/sys/unix"

	"colloid.net/internal/safepath"
	"colloid.net/internal/workload"
	"colloid.net/ipc/unixsock"
	"colloid.net/runnerd/backend"
	"colloid.net/runnerd/image"
	"colloid.net/runnerd/policy"
	"colloid.net/runnerd/procfs"
	"colloid.net/runnerd/sandbox"
	"colloid.net/runnerd/shim"
	"colloid.net/runnerd/wasm"
)

const (
	wasmCacheName = "wasm-cache"
	wasmKeyName   = "wasm-cache.key"
	fileInvoke    = "invoke" // the worker's listening socket, in the instance's directory
	wasmCacheMax  = 1 << 30  // total bytes for all workloads
	wasmEngineMiB = 96       // in addition to the module's own memory
	wasmUserFirst = 0x70000000
	wasmUserBits  = 26
	insideCache   = "/cache"
	insideVolumes = "/volumes/"
)

// Backend runs each module in its own worker process, in a sandbox that exposes only its cache and volumes. The module
// is passed as an open descriptor. Without root there is no sandbox, and only the worker's seccomp filter confines it.
type Backend struct {
	owners    safepath.Users
	directory string
	worker    string // path of the worker binary
	modules   Modules
	caches    *compileCaches
	least     time.Duration // how long precompilation runs at the lowest priority
}

// Modules fetches modules by URL. *image.Client implements it.
type Modules interface {
	backend.Loaded
	Module(ctx context.Context, reference string, digest [32]byte, progress func(image.Progress)) (*os.File, error)
}

// New returns a backend that keeps its state in directory. worker is the worker binary, or empty for this one.
// Precompilation runs at the lowest priority for the duration least.
func New(directory string, owners safepath.Users, modules Modules, worker string, least time.Duration) *Backend {
	return &Backend{owners: owners, directory: directory, modules: modules, worker: worker, least: least,
		caches: newCompileCaches(filepath.Join(directory, wasmCacheName))}
}

// Fetch downloads the module. It uses no launch slot, so a slow server cannot delay other workloads.
func (b *Backend) Fetch(ctx context.Context, j *backend.Job, progress func(string)) error {
	if j.Permit.ModuleByDigest { // otherwise the module is a local file
		module, err := b.openModule(ctx, j, backend.ReportProgress(progress))
		if err != nil {
			return err
		}
		module.Close()
	}

	b.caches.await(ctx, j.ID, j.Spec.ImageDigest, progress)
	return ctx.Err()
}

// Prepare implements backend.Backend.
func (b *Backend) Prepare(ctx context.Context, j *backend.Job) (*os.File, error) {
	module, err := b.openModule(ctx, j, nil)
	if err != nil {
		return nil, err
	}

	j.Config.Extra = append(j.Config.Extra, module) // becomes wasm.ExtraModule after the settings are prepended
	settings := &wasm.Settings{
		Workload: j.Key, Digest: fmt.Sprintf("%x", j.Spec.ImageDigest), Capabilities: j.Spec.Capabilities,
		Deterministic: j.Spec.Deterministic, MemoryPages: policy.WasmMemoryMiB(j.Spec) << 20 >> 16,
		Arguments: j.Spec.Arguments, Environment: j.Config.Environment, Listeners: len(j.Spec.Ports),
	}
	if err := b.places(j, settings); err != nil {
		return nil, err
	}

	owner := -1
	if backend.CanSwitchUser() {
		owner = int(jobUser(j))
	}

	listener, err := listenWorker(j.Config.Directory, owner)
	if err != nil {
		return nil, err
	}

	j.Config.Extra = append(j.Config.Extra, listener)
	file, err := settings.File()
	if err != nil {
		return nil, err
	}

	j.Config.Extra = []*os.File{wasm.ExtraSettings: file, wasm.ExtraModule: module, wasm.ExtraListener: listener}
	for _, port := range j.Spec.Ports {
		socket, err := listenTCP(port)
		if err != nil {
			return nil, err
		}
		j.Config.Extra = append(j.Config.Extra, socket)
	}

	return b.program(j)
}

// program sets the worker binary and resource limits of a job.
func (b *Backend) program(j *backend.Job) (*os.File, error) {
	j.Config.Arguments = []string{"runnerd", wasm.Argument}

	// With GOMAXPROCS=1, a goroutine blocked in a syscall loses its P after 20 us. A second P saves 10 to 30 us per
	// call.
	j.Config.Environment = []string{"GOMAXPROCS=2", "GOGC=50", "GOTRACEBACK=none",
		fmt.Sprintf("GOMEMLIMIT=%dMiB", wasmEngineMiB*3/4)}
	j.Limits.MemoryMiB = policy.WasmMemoryMiB(j.Spec) + wasmEngineMiB
	worker := b.worker
	if worker == "" {
		worker = "/proc/self/exe"
	}

	binary, err := os.Open(worker)
	if err != nil {
		return nil, fmt.Errorf("open the worker's binary: %w", err)
	}

	return binary, nil
}

// openModule opens the module and verifies its digest. Errors are permanent for a local file and retried for a
// download.
func (b *Backend) openModule(ctx context.Context, j *backend.Job, progress func(image.Progress)) (*os.File, error) {
	address, err := url.Parse(j.Spec.Image)
	if err != nil {
		return nil, backend.Denial{Err: fmt.Errorf("module %.100q is not a valid URL", j.Spec.Image)}
	}
	if address.Scheme != "file" {
		return b.modules.Module(ctx, j.Spec.Image, j.Spec.ImageDigest, progress)
	}

	if j.Permit.ModuleFile {
		if file, err := b.openFile(address, j); err == nil || !j.Permit.ModuleByDigest {
			return file, err
		}
	}

	file, err := b.modules.Loaded(ctx, j.Spec.ImageDigest)
	if err != nil {
		return nil, fmt.Errorf("module %s: %w; run `colloid images load` with the file on one host", address.Path, err)
	}

	return file, nil
}

func (b *Backend) openFile(address *url.URL, j *backend.Job) (*os.File, error) {
	file, path, err := b.owners.OpenFile(address.Path)
	if err != nil {
		return nil, backend.Denial{Err: fmt.Errorf("%s may not run: %w", address.Path, err)}
	}
	if err := checkModule(file, path, j.Spec.ImageDigest); err != nil {
		file.Close()
		return nil, backend.Denial{Err: err}
	}

	return file, nil
}

func checkModule(file *os.File, path string, wanted [32]byte) error {
	hash := sha256.New()
	n, err := io.Copy(hash, io.NewSectionReader(file, 0, wasm.ModuleSizeMax+1))
	switch {
	case err != nil:
		return fmt.Errorf("read %s: %w", path, err)
	case n > wasm.ModuleSizeMax:
		return fmt.Errorf("%s has more than %d bytes", path, wasm.ModuleSizeMax)
	case [32]byte(hash.Sum(nil)) != wanted:
		return fmt.Errorf("%s has sha256 %x, but the workload requires %x", path, hash.Sum(nil), wanted)
	}

	return nil
}

// wasmUser returns a replica's host UID. It is stable across starts, so the replica keeps owning its volumes, and above
// the ranges that distributions assign.
func wasmUser(id backend.InstanceID) uint32 {
	hash := (id.KeyHash ^ uint64(id.Slot)) * 0x9E3779B97F4A7C15
	return wasmUserFirst + uint32(hash>>(64-wasmUserBits))
}

// jobUser returns the host UID of a job's worker, if runnerd can switch users.
func jobUser(j *backend.Job) uint32 {
	if j.VolumeRoot == "" {
		return wasmUser(j.ID)
	}
	sum := sha256.Sum256([]byte(j.VolumeRoot)) // modules that share volumes share a user
	return wasmUser(backend.InstanceID{KeyHash: binary.BigEndian.Uint64(sum[:])})
}

// places creates the worker's directories and, as root, its sandbox.
func (b *Backend) places(j *backend.Job, settings *wasm.Settings) error {
	uid, confined := jobUser(j), backend.CanSwitchUser()
	key, err := b.cacheKey(j)
	if err != nil {
		return err
	}

	own := cacheOf(b.directory, j.ID)
	b.caches.prune(func(path string) bool { return path == own })
	if err := ownDirectory(own, uid, confined); err != nil {
		return err
	}

	// Remove the previous worker's readiness mark.
	if err := os.RemoveAll(filepath.Join(own, wasm.LoadedMark)); err != nil {
		return err
	}

	b.caches.prepare(own, j.ID.KeyHash, j.Spec.ImageDigest, cacheOwner{uid, confined})
	settings.CacheDirectory, settings.CacheKey = own, key
	if !confined && j.Spec.Group != "" { // without a sandbox, a second writer could race the worker's path checks
		return backend.Denial{Err: errors.New("modules cannot share volumes on a host that runs without root")}
	}

	world := workerSandbox(uid, own)
	for n, volume := range j.Spec.Volumes {
		place, err := j.MakeVolume(volume.Name, backend.Owners{UID: uid, GID: uid, Count: 1})
		if err != nil {
			return err
		}
		if confined {
			inside := insideVolumes + strconv.Itoa(n)
			world.Mounts, place = append(world.Mounts, sandbox.Mount{Source: place, Target: inside, NoLinks: true}), inside
		}

		settings.Volumes = append(settings.Volumes, wasm.Volume{Directory: place, Mount: volume.MountPath})
	}

	if confined {
		j.Config.Sandbox, settings.CacheDirectory = world, insideCache
	}

	return nil
}

// workerSandbox returns a sandbox that contains only the worker's cache.
func workerSandbox(uid uint32, cache string) *sandbox.Config {
	return &sandbox.Config{
		UIDBase: uid, GIDBase: uid, Count: 1, Hostname: "wasm", Capabilities: []string{},
		Limits: []sandbox.Limit{{Name: "nofile", Resource: unix.RLIMIT_NOFILE, Soft: 4096, Hard: 4096}},
		Mounts: []sandbox.Mount{{Source: cache, Target: insideCache}},
	}
}

// Ready returns a function that reports whether a worker has compiled its module. A worker that cannot write its mark
// counts as loaded once it has outlived the compile timeout.
func Ready(directory string, id backend.InstanceID, worker procfs.Process) func() bool {
	return func() bool {
		_, err := os.Lstat(filepath.Join(cacheOf(directory, id), wasm.LoadedMark))
		return err == nil || worker.Age() > wasm.LoadTimeout
	}
}

// ownDirectory creates a directory that only the worker can access.
func ownDirectory(path string, uid uint32, chown bool) error {
	if err := os.MkdirAll(filepath.Dir(path), backend.DirectoryMode); err != nil {
		return err
	}
	if err := os.Mkdir(path, 0o700); err != nil && !errors.Is(err, fs.ErrExist) {
		return err
	}
	if !chown {
		return nil
	}

	return os.Lchown(path, int(uid), int(uid))
}

// cacheKey returns the MAC key for a cache, which is specific to the workload and module.
func (b *Backend) cacheKey(j *backend.Job) ([]byte, error) {
	path := filepath.Join(b.directory, wasmKeyName)
	master, err := os.ReadFile(path)
	if err != nil || len(master) != sha256.Size {
		master = make([]byte, sha256.Size)
		_, _ = rand.Read(master) // never fails
		if err := os.WriteFile(path, master, 0o600); err != nil {
			return nil, fmt.Errorf("load the compile cache key: %w", err)
		}
	}

	code := hmac.New(sha256.New, master)
	fmt.Fprintf(code, "%s\x00%x", j.Key, j.Spec.ImageDigest)
	return code.Sum(nil), nil
}

// workerAddress returns the worker's socket address via a directory descriptor, to stay within the socket path length
// limit.
func workerAddress(directory string) (address *unix.SockaddrUnix, parent int, err error) {
	parent, err = unix.Open(directory, unix.O_PATH|unix.O_DIRECTORY|unix.O_CLOEXEC, 0)
	if err != nil {
		return nil, 0, fmt.Errorf("open %s: %w", directory, err)
	}
	return &unix.SockaddrUnix{Name: fmt.Sprintf("/proc/self/fd/%d/%s", parent, fileInvoke)}, parent, nil
}

func workerSocket() (*os.File, error) {
	fd, err := unix.Socket(unix.AF_UNIX, unix.SOCK_SEQPACKET|unix.SOCK_CLOEXEC|unix.SOCK_NONBLOCK, 0)
	if err != nil {
		return nil, fmt.Errorf("create the worker socket: %w", err)
	}
	return os.NewFile(uintptr(fd), fileInvoke), nil
}

// listenWorker creates the worker's listening socket, which only runnerd can connect to. The worker inherits it, so it
// survives a runnerd restart. owner is the worker's user, or -1 for runnerd's; see unixsock.ProvePrivilege.
func listenWorker(directory string, owner int) (*os.File, error) {
	address, parent, err := workerAddress(directory)
	if err != nil {
		return nil, err
	}
	defer unix.Close(parent)

	socket, err := workerSocket()
	if err != nil {
		return nil, err
	}

	_ = unix.Unlinkat(parent, fileInvoke, 0)
	err = unix.Bind(int(socket.Fd()), address)
	if err == nil {
		err = unix.Fchmodat(parent, fileInvoke, 0o600, 0)
	}
	if err == nil {
		err = unix.Fchownat(parent, fileInvoke, owner, -1, unix.AT_SYMLINK_NOFOLLOW)
	}
	if err == nil {
		err = unix.Listen(int(socket.Fd()), 4)
	}
	if err != nil {
		socket.Close()
		return nil, fmt.Errorf("create the worker socket: %w", err)
	}

	_ = unix.SetNonblock(int(socket.Fd()), true) // Fd made it blocking
	return socket, nil
}

// Connect makes a new connection to a running worker.
func Connect(directory string) (*os.File, error) {
	address, parent, err := workerAddress(directory)
	if err != nil {
		return nil, err
	}
	defer unix.Close(parent)

	socket, err := workerSocket()
	if err != nil {
		return nil, err
	}

	// Non-blocking, so that a hung worker's full backlog is an error.
	if err := unix.Connect(int(socket.Fd()), address); err != nil {
		socket.Close()
		return nil, fmt.Errorf("connect to the worker: %w", err)
	}
	if err := unixsock.ProvePrivilege(int(socket.Fd()), parent, fileInvoke); err != nil {
		socket.Close()
		return nil, fmt.Errorf("connect to the worker: %w", err)
	}

	_ = unix.SetNonblock(int(socket.Fd()), true)
	return socket, nil
}

// Exec implements backend.Backend.
func (b *Backend) Exec(*backend.Job, []string) (*shim.Config, *os.File, error) {
	return nil, nil, errors.New("exec is not supported for modules")
}

// listenTCP opens a blocking listener in the host's network. The worker itself cannot create sockets.
func listenTCP(port workload.Port) (*os.File, error) {
	listener, err := net.ListenTCP("tcp", &net.TCPAddr{IP: port.Address.AsSlice(), Port: int(port.Host)})
	if err != nil {
		return nil, err
	}
	defer listener.Close()

	file, err := listener.File()
	if err == nil {
		_ = unix.SetNonblock(int(file.Fd()), false)
	}

	return file, err
}
