package oci

import (
	"cmp"
	"context"
	"fmt"
	"net/netip"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"time"

	"colloid.net/internal/hostnet/resolvconf"
	"colloid.net/internal/safepath"
	"colloid.net/internal/workload"
	"colloid.net/ipc/fence"
	"colloid.net/runnerd/backend"
	"colloid.net/runnerd/podnet"
	"colloid.net/runnerd/sandbox"
)

// describe builds a container's sandbox configuration from the image's defaults and the spec's overrides.
func describe(j *backend.Job, rootfs string, base uint32, lease podnet.Lease, mounts []sandbox.Mount) {
	spec := j.Spec
	entrypoint, arguments := programOf(j)
	j.Config.Arguments = append(slices.Clone(entrypoint), arguments...)
	settings := &spec.Container
	hostname := cmp.Or(settings.Hostname, spec.DefaultHostname(j.Key, j.ID.Slot, j.Cell))

	j.Config.Environment = sandbox.MergeVariables([]string{"PATH=" + backend.DefaultPath, "HOSTNAME=" + hostname},
		imageVariables(j), j.Config.Environment)
	for _, t := range settings.Tmpfs {
		mounts = append(mounts, sandbox.Mount{
			Target: t.Path, Tmpfs: true, SizeMiB: t.SizeMiB, Mode: uint32(t.Mode), UID: t.UID, GID: t.GID, NoExec: t.NoExec,
		})
	}

	var limits []sandbox.Limit
	for _, u := range settings.Ulimits {
		limits = append(limits, sandbox.Limit{Name: u.Name, Resource: u.Resource(), Soft: u.Soft, Hard: u.Hard})
	}

	j.Config.Sandbox = &sandbox.Config{
		Rootfs: rootfs, ReadOnlyRoot: spec.ReadOnlyRoot, UIDBase: base, GIDBase: base, Count: sandbox.IDCount,
		User: cmp.Or(spec.User, j.Image.User), Hostname: hostname,
		WorkingDirectory: cmp.Or(settings.WorkDir, workingDirectory(j.Image.WorkingDirectory)),
		NetworkNamespace: lease.Namespace, Mounts: withoutCovered(mounts), Files: sandboxFiles(j, hostname, lease),
		Capabilities: capabilities(settings), Limits: limits, ShmMiB: settings.ShmMiB, Sysctls: settings.Sysctls,
		Monitor: true, Init: settings.Init, StopSignal: stopSignal(j),
		Groups: settings.Groups, DomainName: settings.DomainName,
	}
}

// imageVariables returns the variables of the image that the spec does not unset.
func imageVariables(j *backend.Job) []string {
	return slices.DeleteFunc(slices.Clone(j.Image.Environment), func(variable string) bool {
		name, _, _ := strings.Cut(variable, "=")
		return slices.Contains(j.Spec.Container.UnsetVariables, name)
	})
}

// programOf returns a container's entrypoint and arguments.
func programOf(j *backend.Job) (entrypoint, arguments []string) {
	entrypoint, arguments = j.Image.Entrypoint, j.Image.Command
	if len(j.Spec.Command) > 0 { // the image's CMD applies only to its own entrypoint
		entrypoint, arguments = j.Spec.Command, nil
	}
	if len(j.Spec.Arguments) > 0 {
		arguments = j.Spec.Arguments
	}
	return entrypoint, arguments
}

func workingDirectory(image string) string {
	if !filepath.IsAbs(image) {
		return "/"
	}
	return filepath.Clean(image)
}

const standardHosts = `127.0.0.1 localhost
::1 localhost ip6-localhost ip6-loopback
fe00::0 ip6-localnet
ff00::0 ip6-mcastprefix
ff02::1 ip6-allnodes
ff02::2 ip6-allrouters
`

// sandboxFiles returns the hostname, hosts and resolv.conf files and the workload's own files.
func sandboxFiles(j *backend.Job, hostname string, lease podnet.Lease) []sandbox.File {
	// The host name has one address. Given both, glibc returns the IPv6 one first, and a server that binds it is out of reach
	// for the edges and for clients that use its short name.
	own := cmp.Or(lease.IPv4, lease.IPv6, netip.AddrFrom4([4]byte{127, 0, 1, 1})).String()

	names := hostname
	if domain := j.Spec.Container.DomainName; domain != "" {
		names += "." + domain
	}
	if short, _, isQualified := strings.Cut(names, "."); isQualified {
		names += " " + short
	}

	hosts := standardHosts
	for _, entry := range j.Spec.Container.ExtraHosts {
		name, address, _ := strings.Cut(entry, "=")
		if address == workload.HostGateway {
			address = cmp.Or(lease.Gateway, netip.AddrFrom4([4]byte{127, 0, 0, 1})).String()
		}
		hosts += address + " " + name + "\n"
	}
	hosts += own + " " + names + "\n" // last, so that an extra host can override it

	files := []sandbox.File{
		{Path: "/etc/hosts", Mode: 0o644, Content: []byte(hosts)},
		{Path: "/etc/hostname", Mode: 0o644, Content: []byte(hostname + "\n")},
		{Path: "/etc/resolv.conf", Mode: 0o644, Content: []byte(resolvers(&j.Spec.Container, lease))},
	}
	if j.Spec.DockerCompatible { // programs look for it to find out whether they run in a container
		files = append(files, sandbox.File{Path: "/.dockerenv", Mode: 0o755})
	}

	for i := range files {
		files[i].ReadOnly = j.Spec.ReadOnlyRoot
	}

	return append(files, ownFiles(j.Files)...)
}

// ownFiles converts the files of a workload.
func ownFiles(own []workload.File) (files []sandbox.File) {
	for _, f := range own {
		files = append(files, sandbox.File{
			Path: f.Path, Mode: uint32(f.Mode), Content: f.Content, ReadOnly: true, Owned: true, Owner: f.Owner,
		})
	}
	return files
}

// Edit replaces the workload's files in the running container of an instance's directory.
func Edit(directory string, files []workload.File) error {
	return sandbox.Edit(directory, ownFiles(files))
}

// resolvers returns the resolv.conf of a container. It has the host's search list and options.
func resolvers(settings *workload.Container, lease podnet.Lease) string {
	config := resolvconf.Load(resolvconf.Path)
	config.Options = append(config.Options, settings.DNSOptions...)
	if len(settings.DNSSearch) > 0 {
		config.Search = slices.Clone(settings.DNSSearch)
	}

	config.Search = slices.DeleteFunc(config.Search, func(domain string) bool { return domain == "." })
	switch {
	case lease.Namespace == hostNamespace: // the container asks the name servers itself
		if len(settings.DNS) > 0 {
			config.Servers = settings.NameServers()
		}
	case len(lease.Resolvers) == 0:
		return "# no resolver: this instance has no network\n"
	default:
		config.Servers = lease.Resolvers
		if len(config.Search) > 0 {
			config.Search = slices.Insert(config.Search, 0, resolvconf.ShortNames)
		}
	}

	return config.String()
}

// volumes returns a container's mounts: host directories, which the policy check has found, and managed directories.
// isNew is false if the container has run before with the same layer.
func (b *Backend) volumes(ctx context.Context, j *backend.Job, rootfs string, base uint32, isNew bool) ([]sandbox.Mount, error) {
	advance, end := b.followCopies(ctx, j)
	defer end()

	mounts := slices.Clone(j.HostMounts)
	for _, v := range j.Spec.Volumes {
		canMap, err := b.mapping.has(j.PinnedRoot)
		if err != nil {
			return nil, fmt.Errorf("check whether volume %s can be mounted ID-mapped: %w", v.Name, err)
		}

		firstID, owners := base, sandbox.OwnersShifted
		if canMap {
			firstID, owners = fence.FirstVolumeID, sandbox.OwnersVolume
		}

		// Docker fills a volume whenever a new container finds it empty. One whose data was supplied is meant to be empty.
		refill := j.Spec.DockerCompatible && isNew && v.AwaitData == 0
		mount, err := makeVolume(j.PinnedRoot, v, rootfs, firstID, refill, advance)
		if err != nil {
			return nil, err
		}

		mount.Source = filepath.Join(j.VolumeRoot, v.Name) // another process mounts it
		v.IsFile = v.IsFile || isUnmarkedFile(mount.Source, v, rootfs)
		mount.Source, err = partOf(mount.Source, v, firstID)
		if err != nil {
			return nil, fmt.Errorf("create %s in volume %s: %w", v.Subpath, v.Name, err)
		}

		mount.NoLinks = true
		mount.Owners = owners
		mounts = append(mounts, mount)
	}

	for _, path := range j.Spec.AnonymousVolumes() {
		if slices.ContainsFunc(j.Files, func(f workload.File) bool { return f.Path == path }) {
			continue
		}

		v := workload.Volume{Name: anonymousName(path), MountPath: path}
		mount, err := makeVolume(b.Kept.volumes(j), v, rootfs, base, isNew, advance)
		if err != nil {
			return nil, err
		}
		mounts = append(mounts, mount)
	}

	return mounts, nil
}

// partOf returns the path to mount for a volume's directory. It creates a missing subpath, which belongs to owner.
func partOf(volume string, v workload.Volume, owner uint32) (string, error) {
	// An import may have put a directory in place of the file.
	if file := filepath.Join(volume, workload.SingleFile); v.IsFile && isRegular(file) {
		return file, nil
	}
	if v.Subpath == "" {
		return volume, nil
	}

	part := volume
	for name := range strings.SplitSeq(v.Subpath, "/") {
		if err := safepath.MakeDirectory(part, name, int(owner)); err != nil {
			return "", err
		}
		part = filepath.Join(part, name)
	}
	return part, nil
}

func isRegular(path string) bool {
	info, err := os.Lstat(path)
	return err == nil && info.Mode().IsRegular()
}

// withoutCovered removes the nested mounts of the host that another mount of the container hides.
func withoutCovered(mounts []sandbox.Mount) (visible []sandbox.Mount) {
	var parent string
	for _, m := range mounts {
		if !m.Nested {
			parent = m.Target
		}

		hides := func(other sandbox.Mount) bool {
			return !other.Nested && len(other.Target) > len(parent) && workload.IsWithin(m.Target, other.Target)
		}
		if !slices.ContainsFunc(mounts, hides) {
			visible = append(visible, m)
		}
	}
	return visible
}

// slowCopyAfter is how long the filling of a container's volumes goes unreported.
const slowCopyAfter = time.Second

// followCopies lets a stop interrupt the filling of a job's volumes, and reports a slow one as progress, so that it does not
// use up the container's time to start.
func (b *Backend) followCopies(ctx context.Context, j *backend.Job) (advance advanceFunc, end func()) {
	began := time.Now()
	var copied func(int64) // nil until the copy is reported
	var endCopy func()

	advance = func(bytes int64) error {
		if copied == nil && time.Since(began) >= slowCopyAfter {
			copied, endCopy = b.images.BeginCopy(j.Spec.ImageDigest)
			j.Progress("filling its volumes from the image")
		}
		if copied != nil {
			copied(bytes)
		}
		return ctx.Err()
	}

	return advance, func() {
		if copied != nil {
			endCopy()
		}
	}
}

// makeVolume prepares a volume in a directory. A new one gets the files of the image, and with refill so does an empty one.
// base is the first ID of the range that is to own the files on disk.
func makeVolume(directory string, v workload.Volume, rootfs string, base uint32, refill bool, advance advanceFunc) (sandbox.Mount, error) {
	if !v.NoCopy && v.Subpath == "" {
		if err := seedVolume(rootfs, v.MountPath, filepath.Join(directory, v.Name), ownersOf(base), refill, advance); err != nil {
			return sandbox.Mount{}, fmt.Errorf("copy %s from the image to volume %s: %w", v.MountPath, v.Name, err)
		}
	}

	place, err := ownersOf(base).MakeDirectory(directory, v.Name)
	if err != nil {
		return sandbox.Mount{}, fmt.Errorf("create volume %s: %w", v.Name, err)
	}

	return sandbox.Mount{Source: place, Target: v.MountPath, ReadOnly: v.ReadOnly}, nil
}
