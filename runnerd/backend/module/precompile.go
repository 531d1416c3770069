package module

import (
	"context"
	"encoding/binary"
	"errors"
	"fmt"
	"log/slog"
	"net/url"
	"os"
	"path/filepath"
	"slices"
	"strconv"
	"time"

	"golang.org/x/sys/unix"

	"colloid.net/runnerd/backend"
	"colloid.net/runnerd/cgroup"
	"colloid.net/runnerd/policy"
	"colloid.net/runnerd/record"
	"colloid.net/runnerd/shim"
	"colloid.net/runnerd/wasm"
)

// A prefetched module is compiled by a sandboxed worker with its own UID, a replica's memory limit and the lowest
// priority. It runs under preparations/, which runnerd cleans up at startup.

const (
	preparationsName = "preparations"
	filePreparation  = "preparation" // records a precompilation's cgroup
	// compileTimeout limits a precompilation's wall time. The worker limits its own CPU time.
	compileTimeout = 10 * time.Minute
	// A worker starts with weightLeast and the lowest priority. It is later raised to weightLater and niceLater, so
	// that it finishes on a busy host.
	weightLeast, weightLater = 1, 10 // per cent
	niceLater                = 10
)

// moduleCompiler is the backend for compile-only workers.
type moduleCompiler struct {
	*Backend
	cache string
	user  uint32
}

// precompileUser returns the host UID of a compile-only worker.
func precompileUser(id backend.InstanceID, digest [32]byte) uint32 {
	return wasmUser(backend.InstanceID{KeyHash: id.KeyHash ^ binary.BigEndian.Uint64(digest[:8]), Slot: 1<<16 - 1})
}

// Prefetch downloads and compiles a module. here lists this host's instances, whose caches must not be evicted.
func (b *Backend) Prefetch(ctx context.Context, j *backend.Job, here []backend.InstanceID) error {
	module, err := b.openForPrecompile(ctx, j)
	if err != nil {
		return fmt.Errorf("fetch module %.200s: %w", j.Spec.Image, err)
	}
	defer module.Close()

	digest := j.Spec.ImageDigest
	cache := b.caches.prefetchCacheOf(j.ID.KeyHash, digest)
	if b.caches.holds(cache, digest) || b.caches.holds(cacheOf(b.directory, j.ID), digest) {
		return nil
	}

	keep := func(path string) bool {
		return path == cache || slices.ContainsFunc(here, func(id backend.InstanceID) bool { return path == cacheOf(b.directory, id) })
	}
	if !b.caches.prune(keep) {
		return nil // the cache is full of running modules; compile at start instead
	}

	this, err := b.caches.begin(cache)
	if err != nil {
		return err
	}
	defer b.caches.end(cache)

	if err := b.compile(ctx, j, module, cache, this); err != nil {
		b.caches.remove(cache)
		return fmt.Errorf("compile module %.200s: %w", j.Spec.Image, err)
	}
	if !b.caches.holds(cache, digest) || !b.caches.prune(keep) {
		b.caches.remove(cache) // too large for a cache: each start compiles
	}

	return nil
}

func (b *Backend) openForPrecompile(ctx context.Context, j *backend.Job) (*os.File, error) {
	modules, can := b.modules.(interface {
		PrefetchModule(ctx context.Context, reference string, digest [32]byte) (*os.File, error)
	})
	if address, err := url.Parse(j.Spec.Image); can && err == nil && address.Scheme != "file" {
		return modules.PrefetchModule(ctx, j.Spec.Image, j.Spec.ImageDigest)
	}
	return b.openModule(ctx, j, nil)
}

// compile runs a compile-only worker and cleans up after it.
func (b *Backend) compile(ctx context.Context, j *backend.Job, module *os.File, cache string, this *compilation) error {
	compiler := &moduleCompiler{b, cache, precompileUser(j.ID, j.Spec.ImageDigest)}
	if err := ownDirectory(cache, compiler.user, backend.CanSwitchUser()); err != nil {
		return err
	}
	if err := b.caches.claim(cache, j.Spec.ImageDigest); err != nil {
		return err
	}

	job := *j
	job.Backend = compiler
	var err error
	job.Config.Directory, job.Group, err = b.makePreparation(j)
	if err != nil {
		return err
	}
	defer os.RemoveAll(job.Config.Directory)

	copied, err := unix.FcntlInt(module.Fd(), unix.F_DUPFD_CLOEXEC, 0)
	if err != nil {
		return err
	}

	job.Config.Extra = []*os.File{wasm.ExtraSettings: nil, wasm.ExtraModule: os.NewFile(uintptr(copied), "module")}
	started, err := job.Run(ctx)
	if err != nil {
		return err
	}

	r := backend.Run{
		Directory: job.Config.Directory, Process: started.Workload, Shim: started.Shim, Groups: job.Groups, Group: job.Group,
		Release: job.Release,
	}

	code, reason := compiled(ctx, &r, this, b.least)
	r.Shim.Wait(time.Second, nil) // reap it
	backend.ReapShim(r.Shim)
	switch {
	case ctx.Err() != nil:
		return ctx.Err()
	case code != 0:
		return errors.New(reason)
	}

	return nil
}

// compiled waits for a compile-only worker, killing it if it is cancelled or would delay a start.
func compiled(ctx context.Context, r *backend.Run, this *compilation, least time.Duration) (code int, reason string) {
	// With autogroups, nice values only matter within a session.
	writeAutogroup(r.Process.PID, shim.NiceMax)
	maxWait, cancel := context.WithTimeout(ctx, compileTimeout)
	defer cancel()

	ended := make(chan struct{})
	go func() {
		defer close(ended)
		r.Process.Wait(-1, maxWait.Done())
	}()

	later := time.NewTimer(least)
	defer later.Stop()

	for promote, over := this.promote, false; !over; {
		select {
		case <-ended:
			over = true
		case <-later.C:
			raiseSession(r.Process.PID, niceLater)
			r.GroupPath().Weigh(weightLater)
		case <-promote:
			promote = nil
			later.Stop()
			r.GroupPath().Weigh(100)
			if !raiseSession(r.Process.PID, 0) { // without the privilege, a fresh worker is faster
				cancel()
			}
		}
	}

	if r.Process.Alive() {
		r.Kill()
		code, _ = r.Settle()
		return code, fmt.Sprintf("cancelled in favour of an instance start, or timed out after %v", compileTimeout)
	}

	return r.Settle()
}

func writeAutogroup(leader, nice int) {
	_ = os.WriteFile(fmt.Sprintf("/proc/%d/autogroup", leader), []byte(strconv.Itoa(nice)), 0)
}

// raiseSession raises a session's priority, which requires root.
func raiseSession(leader, nice int) bool {
	writeAutogroup(leader, nice)
	return unix.Setpriority(unix.PRIO_PGRP, leader, nice) == nil
}

// makePreparation creates a compile-only worker's directory and records its cgroup.
func (b *Backend) makePreparation(j *backend.Job) (directory, group string, err error) {
	name := backend.Nonce()
	directory = filepath.Join(b.directory, preparationsName, name)
	if err := os.MkdirAll(filepath.Join(directory, shim.DirScratch), backend.DirectoryMode); err != nil {
		return "", "", err
	}

	r := record.Record{}
	if j.Groups != nil {
		group = "preparation-" + name
		r.Set("group", group)
	}
	if err := record.Keep(filepath.Join(directory, filePreparation), r); err != nil {
		_ = os.RemoveAll(directory)
		return "", "", err
	}

	return directory, group, nil
}

// Prepare implements backend.Backend.
func (b *moduleCompiler) Prepare(_ context.Context, j *backend.Job) (*os.File, error) {
	key, err := b.cacheKey(j)
	if err != nil {
		return nil, err
	}

	settings := &wasm.Settings{
		Workload: j.Key, Digest: fmt.Sprintf("%x", j.Spec.ImageDigest), Capabilities: j.Spec.Capabilities,
		Deterministic: j.Spec.Deterministic, MemoryPages: policy.WasmMemoryMiB(j.Spec) << 20 >> 16,
		CacheDirectory: b.cache, CacheKey: key, CompileOnly: true,
	}
	if backend.CanSwitchUser() {
		j.Config.Sandbox = workerSandbox(b.user, b.cache)
		settings.CacheDirectory = insideCache
	}

	file, err := settings.File()
	if err != nil {
		return nil, err
	}

	j.Config.Extra[wasm.ExtraSettings] = file
	j.Config.Nice = shim.NiceMax
	j.Limits = cgroup.Limits{CPUMillicores: j.Spec.CPUMillicores, PIDs: j.Spec.PidsMax, WeightPercent: weightLeast}
	return b.program(j)
}

// Sweep kills and removes precompilations left by a crashed runnerd.
func Sweep(state string, groups *cgroup.Manager) {
	root := filepath.Join(state, preparationsName)
	for _, found := range shim.FindAll(root) {
		_ = found.Workload.Signal(unix.SIGKILL) // no graceful stop is needed
		backend.StopOrphan(found)
	}

	entries, _ := os.ReadDir(root)
	for _, entry := range entries {
		directory := filepath.Join(root, entry.Name())
		r, err := record.Load(filepath.Join(directory, filePreparation))
		group := r.Get("group")
		validGroup := err == nil && group != "" && filepath.Base(group) == group
		if validGroup && groups != nil {
			backend.KillGroup(groups.Path(group))
			if err := groups.Remove(group); err != nil {
				slog.Warn("cannot clean up", "directory", directory, "error", err)
				continue
			}
		}

		_ = os.RemoveAll(directory)
	}
}
