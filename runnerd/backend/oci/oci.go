// Package oci runs containers: it assembles the root file system, network, volumes and sandbox configuration.
package oci

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io/fs"
	"net/netip"
	"os"
	"path/filepath"
	"slices"
	"time"

	"colloid.net/internal/workload"
	"colloid.net/runnerd/backend"
	"colloid.net/runnerd/image"
	"colloid.net/runnerd/podnet"
	"colloid.net/runnerd/policy"
	"colloid.net/runnerd/record"
	"colloid.net/runnerd/sandbox"
	"colloid.net/runnerd/shim"
)

// Images provides container root file systems. *image.Client implements it.
type Images interface {
	Ensure(ctx context.Context, reference string, digest [32]byte, progress func(image.Progress)) (image.Config, error)
	Has(ctx context.Context, digest [32]byte) bool
	Mount(ctx context.Context, name string, digest [32]byte, ids image.IDRange, diskMiB uint32) (string, error)
	MountKept(ctx context.Context, name string, digest [32]byte, ids image.IDRange, directory string) (string, error)
	Unmount(ctx context.Context, name string) error
	BeginCopy(digest [32]byte) (copied func(bytes int64), end func())
}

// Network provides container networking; *podnet.Network implements it. It must be safe for concurrent use.
type Network interface {
	// Prepare sets up an instance's network. It is idempotent.
	Prepare(ctx context.Context, name string, request podnet.Request) (podnet.Lease, error)
	// Reserve does part of that ahead of time, and KeepReserved undoes it for all instances but the named ones.
	Reserve(ctx context.Context, name string, request podnet.Request) error
	KeepReserved(names []string) error
	// Release removes an instance's network, if any, even one created by a previous runnerd.
	Release(name string) error
	// Retain removes the networks of all other instances.
	Retain(names []string) error
	// Resolver and ResolverSocket provide the sockets on which meshd serves DNS.
	Resolver() (ranges []netip.Prefix, generation uint64)
	ResolverSocket(ipv6, stream bool) (*os.File, error)
	// Probe resolves a name of the cluster as a container would.
	Probe(ctx context.Context, settings policy.Network) error
	// Allow lets containers reach the host ports of process and Wasm workloads.
	Allow(podnet.Access) error
	// Publish replaces the ports that belong to workloads, and Publication returns them.
	Publish(podnet.Publication, policy.Network) error
	Publication() podnet.Publication
	// SkippedPorts returns those of them that are in use on this host.
	SkippedPorts() []podnet.SkippedPort
	// Subnets returns the subnets that running containers must be in.
	Subnets() (ipv4, ipv6 netip.Prefix)
	// Check restores firewall rules that another program removed.
	Check() (repaired bool, err error)
	Close()
}

// Backend runs containers.
type Backend struct {
	Kept *KeptFiles

	directory string // runnerd's state directory
	images    Images // nil if this host cannot run containers
	network   Network
	ids       *sandbox.Allocator
	idsErr    error
	mapping   mappingSupport
}

// New returns a backend that keeps its state in directory. With nil images it denies every container.
func New(directory string, images Images, network Network, trash backend.Trash) *Backend {
	b := &Backend{Kept: newKeptFiles(directory, trash), directory: directory, images: images, network: network}
	b.ids, b.idsErr = sandbox.OpenAllocator(filepath.Join(directory, "ids"))
	return b
}

// Addresses returns the addresses of the container in directory, which are invalid if it has no network of its own.
// ok is false if the directory has no record of them.
func Addresses(directory string) (ipv4, ipv6 netip.Addr, ok bool) {
	r, _ := record.Load(filepath.Join(directory, fileContainer))
	ipv4, _ = netip.ParseAddr(r.Get("ipv4"))
	ipv6, _ = netip.ParseAddr(r.Get("ipv6"))
	return ipv4, ipv6, r.Get("ipv4") != ""
}

// fileContainer records the resources to release for an instance.
const fileContainer = "container"

// unmountTimeout limits how long unmounting a root may take.
const unmountTimeout = 30 * time.Second

// Fetch pulls the image unless it is already present.
func (b *Backend) Fetch(ctx context.Context, j *backend.Job, progress func(string)) error {
	if b.images == nil {
		return backend.Denial{Err: errors.New("this runnerd cannot run containers: it needs root with CAP_SYS_ADMIN")}
	}

	var config image.Config
	digest, err := b.obtainImage(ctx, j.Spec, func(digest [32]byte) (err error) {
		config, err = b.images.Ensure(ctx, j.Spec.Image, digest, backend.ReportProgress(progress))
		return err
	})
	if refused, ok := errors.AsType[*image.Refusal](err); ok {
		return backend.Denial{Err: refused}
	}
	if err != nil {
		return err
	}

	j.Image, j.ImageDigest = config, digest
	return b.Kept.await(ctx, j, progress)
}

// Prepare implements backend.Backend.
func (b *Backend) Prepare(ctx context.Context, j *backend.Job) (*os.File, error) {
	if b.idsErr != nil {
		return nil, backend.Denial{Err: b.idsErr}
	}
	if entrypoint, arguments := programOf(j); len(entrypoint)+len(arguments) == 0 {
		return nil, backend.Denial{Err: errors.New("neither the image nor the workload specifies a command: set command in the workload")}
	}
	if err := checkUlimits(j.Spec.Container.Ulimits); err != nil {
		return nil, backend.Denial{Err: err}
	}

	devices, err := deviceNodesOf(&j.Spec.Container)
	if err != nil {
		return nil, backend.Denial{Err: err}
	}

	base, err := b.takeIDs(j)
	if err != nil {
		return nil, err
	}

	if err := b.Release(j.Config.Directory); err != nil {
		return nil, err
	}

	r := record.Record{}
	saveHealth(r, j.Image.Healthcheck)
	saveExposedPorts(r, j.Image.ExposedPorts)
	if err := record.Keep(filepath.Join(j.Config.Directory, fileContainer), r); err != nil {
		return nil, err
	}

	layer := b.Kept.Layer(j.Key, j.ID.Slot, j.Spec)
	if err := b.Kept.take(j, base); err != nil {
		return nil, err
	}
	if layer != "" {
		if err := leaveIfOutdated(layer, j.RanElsewhere); err != nil {
			return nil, fmt.Errorf("set the container's older files aside: %w", err)
		}
		j.LeftLayer = lastLeft(layer)
	}
	isNew := layer == "" || !exists(filepath.Join(layer, fileCreated))

	// Set up the root and the network concurrently.
	var lease podnet.Lease
	joined := make(chan error, 1)
	go func() {
		var err error
		lease, err = b.join(ctx, j)
		joined <- err
	}()

	rootfs, err := b.mountRoot(ctx, j, layer, base)
	if err := errors.Join(err, <-joined); err != nil {
		return nil, err
	}

	// The addresses are recorded before the container starts, because runnerd may be gone by the time it has.
	r.Set("ipv4", lease.IPv4.String())
	r.Set("ipv6", lease.IPv6.String())
	if err := record.Keep(filepath.Join(j.Config.Directory, fileContainer), r); err != nil {
		return nil, err
	}

	mounts, err := b.volumes(ctx, j, rootfs, base, isNew)
	if err != nil {
		return nil, err
	}
	if isNew && layer != "" {
		_ = os.Mkdir(filepath.Join(layer, fileCreated), 0o700) // without it, the next run looks for empty volumes again
	}

	describe(j, rootfs, base, lease, mounts)
	j.Config.Sandbox.Devices = devices
	return nil, nil
}

// fileCreated exists in a kept layer once the volumes of its container have been filled from the image.
const fileCreated = "created"

// takeIDs returns the first host ID of a container. Containers that share files share their IDs, which are named after
// the files' directory, and are taken for as long as that exists.
func (b *Backend) takeIDs(j *backend.Job) (uint32, error) {
	replica := b.Kept.replica(j.Key, j.ID.Slot, j.Spec)
	if replica == "" || j.Spec.DiskMiB > 0 { // a quota belongs to the IDs
		replica = ""
	} else if err := os.MkdirAll(replica, backend.DirectoryMode); err != nil {
		return 0, err
	}

	return b.ids.Take(cmp.Or(j.VolumeRoot, replica, j.ID.String()))
}

// mountRoot mounts a container's image with a kept layer or, if that is "", with a new one.
func (b *Backend) mountRoot(ctx context.Context, j *backend.Job, layer string, base uint32) (string, error) {
	ids := image.IDRange{Base: base, Count: sandbox.IDCount}
	if layer == "" {
		return b.images.Mount(ctx, j.ID.String(), j.ImageDigest, ids, j.Spec.DiskMiB)
	}

	// The container has other IDs than before if its volumes have been away from this host.
	directory, err := ownersOf(base).MakeDirectory(layer, filesName)
	if err != nil {
		return "", fmt.Errorf("keep the container's files: %w", err)
	}

	return b.images.MountKept(ctx, j.ID.String(), j.ImageDigest, ids, directory)
}

func ownersOf(base uint32) backend.Owners {
	return backend.Owners{UID: base, GID: base, Count: sandbox.IDCount}
}

// hostNamespace is the host's network namespace, for the shim that opens the path.
const hostNamespace = "/proc/self/ns/net"

// join connects a container to the network.
func (b *Backend) join(ctx context.Context, j *backend.Job) (podnet.Lease, error) {
	if j.Spec.NetworkMode == workload.NetworkHost {
		return podnet.Lease{Namespace: hostNamespace}, nil
	}
	if !b.needsNetwork(j) {
		return podnet.Lease{}, nil
	}

	lease, err := b.network.Prepare(ctx, j.ID.String(), networkRequest(j))

	if refused, ok := errors.AsType[*podnet.Refusal](err); ok {
		return lease, backend.Denial{Err: refused}
	}
	if errors.Is(err, podnet.ErrFull) { // another cell may have an address
		return lease, backend.Denial{Err: err}
	}
	if err != nil {
		return lease, fmt.Errorf("prepare the network: %w", err)
	}

	return lease, nil
}

// needsNetwork reports whether a container gets an address on the container network.
func (b *Backend) needsNetwork(j *backend.Job) bool {
	isAvailable := b.network != nil && !j.Permit.Containers.Network.None
	return isAvailable && j.Spec.NetworkMode != workload.NetworkHost && j.Spec.NetworkMode != workload.NetworkNone
}

func networkRequest(j *backend.Job) podnet.Request {
	return podnet.Request{
		Settings: j.Permit.Containers.Network, Cell: j.Cell, Ports: j.Spec.EachPort(), Offered: offeredPorts(j.Spec),
		Internal: j.Spec.NetworkMode == workload.NetworkInternal, DockerResolver: j.Spec.DockerCompatible,
		Sealed: j.Spec.IsRehearsal,
	}
}

// offeredPorts returns the container ports of a workload that has clients outside the cluster.
func offeredPorts(spec *workload.Spec) []workload.Port {
	ports := slices.Clone(spec.EachPort())
	isPublished := slices.ContainsFunc(ports, func(p workload.Port) bool { return p.Host != 0 })
	if !isPublished && len(spec.VIPs) == 0 {
		return nil
	}

	for _, vip := range spec.VIPs {
		ports = append(ports, workload.Port{Container: spec.TargetOf(vip), Protocol: vip.Protocol})
	}

	return ports
}

// Release removes the root file system and network of the instance in directory. It is idempotent.
func (b *Backend) Release(directory string) error {
	path := filepath.Join(directory, fileContainer)
	if !exists(path) {
		return nil
	}

	name := filepath.Base(directory)
	var failures []error
	if b.network != nil {
		failures = append(failures, b.network.Release(name))
	}

	if b.images != nil {
		ctx, cancel := context.WithTimeout(context.Background(), unmountTimeout)
		defer cancel()

		err := b.images.Unmount(ctx, name)
		if errors.Is(err, context.DeadlineExceeded) {
			err = fmt.Errorf("the image store has not removed the container's root file system within %v", unmountTimeout)
		}
		failures = append(failures, err)
	}

	if err := errors.Join(failures...); err != nil {
		return err // the record stays: the next release tries again
	}
	if err := os.Remove(path); err != nil && !errors.Is(err, fs.ErrNotExist) {
		return err
	}

	return nil
}

// InstancesWithIDs returns the instances that have an ID range of their own.
func (b *Backend) InstancesWithIDs() (instances []backend.InstanceID) {
	if b.ids == nil {
		return nil
	}

	for _, name := range b.ids.Names() {
		if id, ok := backend.ParseInstanceID(name); ok {
			instances = append(instances, id)
		}
	}
	return instances
}

// Forget releases the ID range of an instance for which Release has succeeded.
func (b *Backend) Forget(id backend.InstanceID) {
	if b.ids == nil {
		return
	}

	for _, name := range b.ids.Names() {
		if !filepath.IsAbs(name) {
			continue
		}
		if _, err := os.Lstat(name); errors.Is(err, fs.ErrNotExist) {
			b.ids.Return(name) // its volumes have left this host
		}
	}

	b.ids.Return(id.String())
}

// Wait waits until the ID ranges that Forget has released are saved.
func (b *Backend) Wait() {
	if b.ids != nil {
		b.ids.Wait()
	}
}

// Exec configures an exec process. The sandbox's monitor looks up the executable and starts it.
func (b *Backend) Exec(j *backend.Job, arguments []string) (*shim.Config, *os.File, error) {
	j.Config.Arguments, j.Config.Sandbox = arguments, &sandbox.Config{}
	j.Config.Environment = nil // the monitor already has the container's environment

	return &j.Config, nil, nil
}

// Prefetch pulls and unpacks the image, and builds the network of a container that starts soon. The rest
// of the sandbox has to wait, because its user IDs follow from the volumes.
func (b *Backend) Prefetch(ctx context.Context, j *backend.Job, _ []backend.InstanceID) (err error) {
	if b.images == nil {
		return errors.New("this runnerd cannot run containers: it needs root with CAP_SYS_ADMIN")
	}

	images, can := b.images.(interface {
		Prefetch(ctx context.Context, reference string, digest [32]byte) error
	})
	_, err = b.obtainImage(ctx, j.Spec, func(digest [32]byte) error {
		if can && !j.StartsSoon { // a prefetch waits until the host pulls nothing else, which an update cannot afford
			return images.Prefetch(ctx, j.Spec.Image, digest)
		}

		_, err := b.images.Ensure(ctx, j.Spec.Image, digest, nil)
		return err
	})
	if err != nil {
		return fmt.Errorf("pull %.200s@sha256:%.6x...: %w", j.Spec.Image, j.Spec.ImageDigest, err)
	}

	if j.StartsSoon && b.needsNetwork(j) {
		_ = b.network.Reserve(ctx, j.ID.String(), networkRequest(j)) // the launch tries again, and reports a failure
	}

	return nil
}
