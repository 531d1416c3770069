package image

import (
	"context"
	"errors"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"runtime"
	"strconv"
	"time"

	"golang.org/x/sys/unix"
)

// A prefetch pulls an image or module before it is needed, without delaying other work. It runs only while no other
// pull advances, uses no pull slot, and runs at the lowest CPU priority. When preempted it keeps its partial download.
// If a start needs the same image, the prefetch is promoted to a normal pull; one that is already running continues
// without a slot.

// errYield preempts a prefetch.
var errYield = errors.New("prefetch preempted by another pull")

// Prefetch is like Ensure, but yields to all other pulls.
func (c *Client) Prefetch(ctx context.Context, reference string, digest [32]byte) error {
	_, err := c.ensure(ctx, reference, digest, true, nil)
	return err
}

// PrefetchModule is like Module, but yields to all other pulls.
func (c *Client) PrefetchModule(ctx context.Context, reference string, digest [32]byte) (*os.File, error) {
	return c.module(ctx, reference, digest, true, nil)
}

// want marks p as a normal pull, promoting it if it was a prefetch. The caller holds c.mutex.
func (c *Client) want(p *pull) {
	if p.isWanted() {
		return
	}
	if len(c.awaiting) == 0 {
		c.pullsIdle = make(chan struct{})
	}

	c.awaiting[p] = struct{}{}
	for _, other := range c.pulls {
		if !other.isWanted() && other != p {
			other.mutex.Lock()
			yield := other.yield
			other.mutex.Unlock()
			if yield != nil {
				yield(errYield)
			}
		}
	}

	p.mutex.Lock()
	defer p.mutex.Unlock()

	close(p.wanted)
	for _, promote := range p.promoteHooks {
		if promote != nil {
			go promote()
		}
	}
}

// unwant records that p has finished. The caller holds c.mutex.
func (c *Client) unwant(p *pull) {
	if !p.isWanted() {
		return
	}
	delete(c.awaiting, p)
	if len(c.awaiting) == 0 {
		close(c.pullsIdle)
		c.pullsIdle = nil
	}
}

func (p *pull) isWanted() bool {
	select {
	case <-p.wanted:
		return true
	default:
		return false
	}
}

// onPromote registers a function to run if the prefetch is promoted before done is called.
func (p *pull) onPromote(promote func()) (done func()) {
	p.mutex.Lock()
	defer p.mutex.Unlock()

	if p.isWanted() {
		go promote()
		return func() {}
	}

	n := len(p.promoteHooks)
	p.promoteHooks = append(p.promoteHooks, promote)
	return func() {
		p.mutex.Lock()
		defer p.mutex.Unlock()
		p.promoteHooks[n] = nil
	}
}

// runPrefetch runs one turn of a prefetch. It returns errYield if the pull needs another turn.
func (c *Client) runPrefetch(ctx context.Context, p *pull, work func(context.Context, *pull) error) error {
	turn, cancel := context.WithCancelCause(ctx)
	defer cancel(nil)

	// Pulls that have stalled leave the link free, and must not cost other workloads their quick failover.
	areStalled := false
	for {
		c.mutex.Lock()
		pullsIdle := c.pullsIdle
		mayRun := pullsIdle == nil || areStalled
		if mayRun {
			p.mutex.Lock()
			p.yield, p.promoteHooks = cancel, nil
			p.mutex.Unlock()
		}

		c.mutex.Unlock()
		if mayRun {
			break
		}

		_, before := c.Downloads()
		select {
		case <-pullsIdle:
		case <-time.After(c.options.SlowAfter):
			_, after := c.Downloads()
			areStalled = float64(after-before) < c.options.SlowAfter.Seconds()*slowRate
		case <-p.wanted:
			return errYield
		case <-ctx.Done():
			return ctx.Err()
		}
	}

	defer func() {
		p.mutex.Lock()
		p.yield = nil
		p.mutex.Unlock()
	}()

	p.turn = turn
	return work(ctx, p)
}

// niceLeast is the lowest priority of a process.
const niceLeast = 19

// start starts a child, at the lowest priority for a prefetch.
func start(command *exec.Cmd, ahead bool) error {
	if !ahead {
		return command.Start()
	}

	started := make(chan error, 1)
	go func() {
		runtime.LockOSThread()
		if err := unix.Setpriority(unix.PRIO_PROCESS, unix.Gettid(), niceLeast); err != nil {
			started <- fmt.Errorf("lower the priority: %w", err)
			return
		}

		err := command.Start()
		if err == nil {
			weighAutogroup(command.Process.Pid, niceLeast)
		}
		if unix.Setpriority(unix.PRIO_PROCESS, unix.Gettid(), 0) == nil {
			runtime.UnlockOSThread() // otherwise the lowered thread is discarded
		}

		started <- err
	}()

	return <-started
}

// raise sets the priority of a child and its descendants. It ignores permission errors.
func raise(session, nice int) {
	_ = unix.Setpriority(unix.PRIO_PGRP, session, nice)
	weighAutogroup(session, nice)
}

// weighAutogroup sets a session's autogroup priority. With autogroups, a process's nice value only matters within its
// session.
func weighAutogroup(session, nice int) {
	_ = os.WriteFile(filepath.Join("/proc", strconv.Itoa(session), "autogroup"), []byte(strconv.Itoa(nice)), 0)
}

// A prefetch runs at the lowest priority for a limited time and then at niceLater, so that it finishes on a busy host.
const (
	aheadLeast = 30 * time.Second
	niceLater  = 10
)

// managePriority raises a prefetching child's priority fully on promotion, and slightly after a delay, until done is
// called.
func (p *pull) managePriority(raise func(nice int)) (done func()) {
	later := time.AfterFunc(aheadLeast, func() {
		if !p.isWanted() {
			raise(niceLater)
		}
	})
	quiet := p.onPromote(func() { raise(0) })
	return func() { later.Stop(); quiet() }
}

// raiseStore raises the priority of the store's lowered unpacking threads.
func (c *Client) raiseStore(nice int) {
	c.storeMutex.Lock()
	defer c.storeMutex.Unlock()
	if c.process == nil {
		return
	}
	raiseLowered(c.process.pid, nice)
}

// raiseLowered raises those threads of a session that have the lowest priority.
func raiseLowered(session, nice int) {
	processes, _ := os.ReadDir("/proc")
	for _, entry := range processes {
		pid, err := strconv.Atoi(entry.Name())
		if err != nil {
			continue
		}
		if group, err := unix.Getpgid(pid); err != nil || group != session {
			continue
		}

		threads, _ := os.ReadDir(filepath.Join("/proc", entry.Name(), "task"))
		for _, thread := range threads {
			// getpriority returns 20 minus the nice value.
			id, err := strconv.Atoi(thread.Name())
			if have, errHave := unix.Getpriority(unix.PRIO_PROCESS, id); err == nil && errHave == nil && 20-have > nice {
				_ = unix.Setpriority(unix.PRIO_PROCESS, id, nice)
			}
		}
	}
}
