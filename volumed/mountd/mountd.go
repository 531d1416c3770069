// Package mountd mounts synchronous volumes. It is the only privileged part of them, and runs only on hosts whose policy
// allows them, because mounting lets this host's kernel parse a file system that another cell wrote.
//
// The program runs in three roles:
//
//   - The daemon checks host policy, and starts a holder when blockd asks for one, or volumed for the files of a snapshot.
//   - A holder owns one mount. It keeps the FUSE connection open while blockd restarts, passes blockd's lease on to the
//     workloads' shims, and aborts a mount that has stalled. It outlives the daemon, so upgrades do not affect it.
//   - A step is a child that does I/O on the volume. Such I/O can wait for as long as the FUSE connection is
//     open, even in a process that was killed, so the process that keeps the connection open must never do any.
//
// mountd also mounts volumes on the directories of projects that root has attached; see package livedir.
package mountd

import (
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"log/slog"
	"os"
	"os/exec"
	"path/filepath"
	"sync"
	"sync/atomic"
	"syscall"
	"time"

	"golang.org/x/sys/unix"

	"colloid.net/internal/audit"
	"colloid.net/internal/helper"
	"colloid.net/internal/idle"
	"colloid.net/internal/livedir"
	"colloid.net/internal/policyfile"
	"colloid.net/internal/policyfile/keyword"
	"colloid.net/internal/ratelog"
	"colloid.net/internal/resident"
	"colloid.net/internal/workload"
	"colloid.net/ipc/fence"
	"colloid.net/volumed/holder"
)

const (
	redialDelay = 20 * time.Millisecond
	groupsMax   = 8192 // directories, of which each volume has two
)

// Policy is the host's policy for mounting synchronous volumes.
type Policy struct {
	Allow      bool
	DirtyLimit int64 // the bytes of each volume that may be unwritten, 0 for no limit, or -1 to follow its speed
}

// ParsePolicy parses a policy file. Empty text allows nothing.
func ParsePolicy(name string, text []byte) (policy Policy, err error) {
	policy.DirtyLimit = dirtyLimitAuto

	var keywords keyword.Table
	keywords.Bool("sync_volumes", &policy.Allow)
	keywords.Size("dirty_limit", 0, dirtyLimitMax, func(bytes int64) { policy.DirtyLimit = bytes })

	err = keywords.Parse(name, text)
	return policy, err
}

type daemon struct {
	process *helper.Process
	file    *policyfile.File[Policy]

	guardian *guardian

	starting  sync.Map    // the groups whose holders wait for the writer
	views     sync.Map    // the directories of the snapshots that are mounted
	isAllowed atomic.Bool // Policy.Allow, for other goroutines
}

// Run serves the blockd whose state directory is the sibling of p.Directory. It returns when ctx is cancelled, or when
// the policy allows no volumes, none is mounted and no directory is live.
// A value on release makes it unmount everything and return.
func Run(ctx context.Context, p *helper.Process, release <-chan os.Signal) error {
	d := &daemon{process: p, file: policyfile.Open(p.Policy, ParsePolicy)}
	d.guardian = &guardian{
		state: p.Directory, path: livedir.ListPath(filepath.Dir(p.Policy.Path)), audit: p.Audit, results: make(chan map[string]error, 1),
	}

	ctx, cancel := context.WithCancel(ctx)
	defer cancel()

	listener, err := holder.Listen(p.Directory)
	if err != nil {
		return fmt.Errorf("listen for volumed: %w", err)
	}
	defer listener.Close()

	d.isAllowed.Store(d.file.Policy().Allow)
	d.publishDirtyLimit()
	go d.serveVolumed(listener)

	connections := make(chan holder.Conn)
	orders := make(chan holder.Order)
	go follow(ctx, d.blockd(), connections, orders)
	var conn holder.Conn

	for ticks := idle.Next(time.Second); ; {
		holders := d.sweep()
		d.guardian.refresh(holders)
		if len(holders)+len(d.guardian.list) == 0 && !d.file.Policy().Allow && d.file.Err() == nil {
			return nil
		}

		select {
		case conn = <-connections:
		case order := <-orders:
			d.start(ctx, order.Group)
		case problems := <-d.guardian.results:
			d.guardian.finish(problems)
		case <-ticks:
			ticks = idle.Next(time.Second)
			p.Repair()
			d.refreshPolicy()
		case <-release:
			cancel() // no further holder starts
			d.release()
			return nil
		case <-ctx.Done():
			return nil
		}

		if conn.UnixConn != nil {
			// follow notices a broken connection.
			_ = conn.Send(holder.Report{
				Problem:     holder.Describe(d.refusal()),
				PolicyError: holder.Describe(cmp.Or(d.file.Err(), d.guardian.listError)),
				Directories: d.guardian.describe(),
			})
		}
	}
}

func (d *daemon) refreshPolicy() {
	before := d.file.Policy()
	d.file.Refresh()

	d.isAllowed.Store(d.file.Policy().Allow)
	if d.file.Policy().DirtyLimit != before.DirtyLimit {
		d.publishDirtyLimit()
	}
}

func (d *daemon) blockd() string { return filepath.Join(d.process.Directory, "../blockd") }

// follow keeps a connection to blockd, and delivers each new connection and each order. It delivers the zero Conn when
// a connection is lost.
func follow(ctx context.Context, blockd string, connections chan<- holder.Conn, orders chan<- holder.Order) {
	for delay := redialDelay; ctx.Err() == nil; time.Sleep(delay) {
		conn, err := holder.Dial(blockd)
		if err != nil {
			delay = min(delay+time.Millisecond, time.Second)
			continue
		}

		delay = redialDelay
		connections <- conn
		for {
			var order holder.Order
			descriptors, err := conn.Receive(&order)
			for _, fd := range descriptors {
				unix.Close(fd)
			}

			if err != nil {
				break
			}

			orders <- order
		}

		connections <- holder.Conn{}
		conn.Close()
	}
}

// refusal returns the reason why the host mounts no volume that it has not mounted before.
func (d *daemon) refusal() error {
	switch {
	case d.file.Err() != nil:
		return errors.New("mountd's policy file or audit journal is unusable")
	case !d.file.Policy().Allow:
		return d.notAllowed()
	}

	for _, device := range []string{"/dev/fuse", "/dev/loop-control"} {
		if _, err := os.Stat(device); err != nil {
			return fmt.Errorf("%s is missing; load the kernel modules fuse and loop", device)
		}
	}

	_, err := findMkfs()
	return err
}

func (d *daemon) notAllowed() error {
	return fmt.Errorf("%s does not say `sync_volumes true`", d.process.Policy.Path)
}

// start starts a holder in the background, unless the group has one. blockd repeats its order until a holder reports.
func (d *daemon) start(ctx context.Context, group string) {
	directory := fence.GroupDirectory(d.process.Directory, group)
	_, isStarting := d.starting.Load(group)
	if !workload.ValidVolumeGroup(group) || isStarting {
		return
	}
	switch pid, err := holderOf(directory); { // after an error, the lock still keeps a second holder out
	case pid != 0:
		return
	case err == nil:
		removeAborted(directory) // a later sweep could meet the new holder's mount
	}

	time.Sleep(d.process.Audit.Delay())
	refusal := d.refusal()
	if _, err := os.Stat(directory); err == nil && d.file.Policy().Allow {
		refusal = nil // admitted under the last valid policy
	} else if known, _ := os.ReadDir(filepath.Dir(directory)); len(known) >= groupsMax {
		refusal = fmt.Errorf("%s has too many entries", filepath.Dir(directory))
	}

	action := "mount volume " + group
	refusal = cmp.Or(refusal, d.process.Admit())
	if refusal != nil {
		d.process.Audit.Denied(audit.Source{}, action, refusal.Error())
		return
	}

	d.process.Audit.Record(audit.Source{}, action, "allowed")
	d.starting.Store(group, true)
	d.process.Writer.Add(func() {
		defer d.starting.Delete(group)
		if err := d.spawn(ctx, directory); err != nil {
			slog.Error("cannot start a holder", "volume", group, "error", err)
		}
	})
}

func (d *daemon) spawn(ctx context.Context, directory string) error {
	// Host processes reach their volumes through these directories.
	if err := os.MkdirAll(directory, 0o711); err != nil {
		return err
	}
	if err := os.Chmod(directory, 0o711); err != nil {
		return err
	}
	if err := os.Chmod(filepath.Dir(directory), 0o711); err != nil {
		return err
	}
	if err := os.MkdirAll(mountPoint(directory), 0o700); err != nil {
		return err
	}

	// An export or a backup is most urgent when the disk has no block or inode left. Each view tries again, and reports a failure.
	for _, view := range []string{directory + viewSuffix, d.snapshotView(0)} {
		_ = os.MkdirAll(mountPoint(view), 0o700)
		_ = os.WriteFile(filepath.Join(view, fileLock), nil, 0o600)
	}

	output, err := os.OpenFile(filepath.Join(directory, "holder.log"), os.O_WRONLY|os.O_CREATE|os.O_TRUNC, 0o600)
	if err != nil {
		return err
	}
	defer output.Close()

	if err := ctx.Err(); err != nil {
		return err
	}

	argument, _ := json.Marshal(holding{Blockd: d.blockd(), Group: filepath.Base(directory), Directories: d.guardian.path}) // only strings
	command := self("hold", directory, string(argument))
	command.Stderr = output
	command.SysProcAttr = &syscall.SysProcAttr{Setsid: true}
	if err := command.Start(); err != nil {
		return err
	}

	go func() {
		if err := command.Wait(); err != nil {
			slog.Warn("a holder has failed", "error", err, "log", output.Name())
		}
	}()

	return nil
}

// self returns a command that runs this version of the program, even if an upgrade has replaced its file.
func self(arguments ...string) *exec.Cmd {
	// A host has one or two such processes for each volume. By default, each would collect its garbage only at 4 MiB.
	environment := []string{"GOMAXPROCS=1", "GOGC=25", resident.Variable()}
	return &exec.Cmd{Path: "/proc/self/exe", Args: append([]string{"mountd"}, arguments...), Env: environment, Dir: "/"}
}

func mountPoint(directory string) string { return filepath.Join(directory, "live") }

// sweep removes the mounts of holders that were killed, and returns the process IDs of the others.
func (d *daemon) sweep() (holders []int) {
	groups := fence.GroupDirectory(d.process.Directory, "")
	entries, _ := os.ReadDir(groups) // absent before the first mount
	for _, entry := range entries {
		directory := filepath.Join(groups, entry.Name())
		switch pid, err := holderOf(directory); {
		case err != nil:
			ratelog.Warn("cannot tell whether a volume has a holder, so its mount stays", "error", err)
		case pid != 0:
			holders = append(holders, pid)
		default:
			removeAborted(directory)
		}
	}

	return holders
}

// release asks each holder to unmount, and waits until they have, or have given up and aborted.
func (d *daemon) release() {
	for _, pid := range d.sweep() {
		_ = unix.Kill(pid, unix.SIGTERM) // it may have exited
	}
	for start := time.Now(); len(d.sweep()) > 0 && time.Since(start) < 2*releaseTimeout; {
		time.Sleep(50 * time.Millisecond)
	}
}

// A holder keeps a POSIX lock on this file in its group's directory. The lock tells the daemon its process ID.
const fileLock = "lock"

// holderOf returns the process ID of a group's holder, or 0 if it has none.
func holderOf(directory string) (pid int, err error) {
	file, err := os.Open(filepath.Join(directory, fileLock))
	if errors.Is(err, os.ErrNotExist) {
		return 0, nil
	}
	if err != nil {
		return 0, err
	}
	defer file.Close()

	lock := unix.Flock_t{Type: unix.F_WRLCK}
	if err := unix.FcntlFlock(file.Fd(), unix.F_GETLK, &lock); err != nil {
		return 0, fmt.Errorf("test the lock on %s: %w", file.Name(), err)
	}
	if lock.Type == unix.F_UNLCK {
		return 0, nil
	}

	return int(lock.Pid), nil
}

// RunChild runs a holder or a step if the arguments name one, and then exits. Otherwise it returns.
func RunChild(arguments []string) {
	if len(arguments) != 3 {
		return
	}

	roles := map[string]func(directory, argument string) error{
		"hold": runHolder, "hold-view": runHolder, "hold-image": holdImage, "check": stepCheck, "repair": stepRepair,
		"format": stepFormat, "mount": stepMount, "grow": stepGrow, "unmount": stepUnmount,
		"sync": stepSync, "trim": stepTrim, "discard": stepDiscard, "detach": stepDetach, "write-back": runWriteBack,
		"guard": stepGuard, "guard-all": runBootGuards, "guard-moved": stepGuardMoved,
		"show": stepShow, "hide": stepHide, "cut": stepCut, "drop-cache": stepDropCache,
	}

	role := roles[arguments[0]]
	if role == nil {
		return
	}
	if err := role(arguments[1], arguments[2]); err != nil {
		fmt.Fprintln(os.Stderr, err)
		switch {
		case errors.Is(err, errDamaged):
			os.Exit(exitDamaged)
		case errors.Is(err, holder.ErrBusy):
			os.Exit(exitBusy)
		}
		os.Exit(1)
	}

	os.Exit(0)
}
