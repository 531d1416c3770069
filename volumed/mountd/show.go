package mountd

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"slices"
	"time"

	"colloid.net/internal/hostaccess"
	"colloid.net/internal/livedir"
	"colloid.net/internal/ratelog"
	"colloid.net/ipc/fence"
	"colloid.net/volumed/holder"
)

// This file has a holder's part in live directories. To show a volume is to mount it on their guards, and to hide it is the reverse.

const (
	// hideAfter is how long the host keeps a volume whose lease has expired. Nothing pauses the host's processes, so they would
	// otherwise read old data after a failover. A short wait spares them an error whenever the network hiccups.
	hideAfter = 3 * time.Second
	// A failed attempt to show or hide is repeated after a delay between these two.
	showRetryMin = 250 * time.Millisecond
	showRetryMax = 30 * time.Second
	// showProblemAfter is the number of failures in a row that raise an alarm. A new volume gets its directory only at its first start.
	showProblemAfter = 6
)

// situation has all facts that decide whether the host sees a volume.
type situation struct {
	isShown   bool
	isServing bool // the file system is mounted, and is to stay so
	isGuarded bool // a restore is about to replace the data
	isAlone   bool // the volume has no other replica, so no other host can change it
	// sinceLease is the time since the lease has expired. It is negative while the lease lasts.
	sinceLease time.Duration
}

// showsVolume reports whether the live directories should have the volume. Otherwise they have only their guards.
func (s situation) showsVolume() bool {
	switch {
	case !s.isServing || s.isGuarded:
		return false
	case s.isShown:
		return s.isAlone || s.sinceLease < hideAfter
	}
	return s.sinceLease < 0
}

// shower maintains the live directories of one mount.
type shower struct {
	path        string       // of the host's list
	directories livedir.List // those of this volume

	leaseEnd int64 // the latest holder.Order.Lease
	isAlone  bool

	isShown  bool // a directory may have the volume
	wasShown bool // a process of the host may have files open, even if no directory has the volume now

	cancel    func() // ends the child; nil if none is running
	isShowing bool   // that child shows the volume, and does not hide it
	results   chan stepResult

	due      time.Time // of the next attempt; zero if none is needed
	failures int
}

func (s *shower) noteOrder(order holder.Order) {
	if order.Lease != 0 {
		s.leaseEnd = max(s.leaseEnd, order.Lease)
		s.isAlone = order.ShortLease != 0
	}
}

func (s *shower) sinceLease() time.Duration { return time.Duration(fence.Now() - s.leaseEnd) }

// recheckDirectories reads the host's list, and compares it with the mount table.
func (k *keeper) recheckDirectories() {
	s := &k.shower
	if k.isView() {
		return
	}

	list, err := readDirectories(s.path)
	if err != nil {
		ratelog.Warn("cannot read the list of live directories, so the previous one stays", "error", err)
	} else {
		s.directories = list.Without(func(d livedir.Directory) bool { return d.Group != k.report.Group })
	}
	if len(s.directories) == 0 || !s.isShown {
		return
	}

	table, _ := hostaccess.LocalMounts() // without it, a child reports the error
	device := deviceIn(table, k.directory)
	if slices.ContainsFunc(s.directories, func(d livedir.Directory) bool { return d.NextStep(table, device) != livedir.Done }) {
		s.due = time.Now()
	}
}

// arrangeDirectories starts the child that shows or hides the volume, if one is needed. It does not wait for other steps, because
// those stall when the lease is lost.
func (k *keeper) arrangeDirectories() {
	s := &k.shower
	now := situation{
		isShown:    s.isShown,
		isServing:  k.report.Mounted && !k.closing && !k.isWithJob,
		isGuarded:  k.order.Guard,
		isAlone:    s.isAlone,
		sinceLease: s.sinceLease(),
	}
	isWanted := len(s.directories) > 0 && now.showsVolume() && k.users.admitHost()

	if s.cancel != nil {
		if s.isShowing && !isWanted {
			s.cancel()
		}
		return
	}

	hasTurned := isWanted != s.isShowing
	isDue := !s.due.IsZero() && !time.Now().Before(s.due)
	if !hasTurned && !isDue {
		return
	}
	if hasTurned {
		s.failures = 0
	}

	command := self("hide", k.directory, "")
	if isWanted {
		argument, _ := json.Marshal(s.directories) // strings and booleans always marshal
		command = self("show", k.directory, string(argument))
		s.isShown, s.wasShown = true, true
	}

	ctx, cancel := context.WithCancel(context.Background())
	s.cancel, s.isShowing, s.due = cancel, isWanted, time.Time{}
	go func() { s.results <- stepResult{err: runBounded(ctx, command)} }()
}

// finishArranging follows the exit of that child.
func (k *keeper) finishArranging(err error) {
	s := &k.shower
	s.cancel()
	s.cancel = nil

	// Even after a failure, nothing waits for the host. The end of the mount takes the volume from its processes.
	if !s.isShowing {
		s.isShown = err != nil
		k.users.dismissHost()
	}

	if err == nil {
		s.failures = 0
		k.report.DirectoryProblem = ""
		return
	}

	ratelog.Warn("cannot change the mounts of a live directory yet", "error", err)
	s.due = time.Now().Add(min(showRetryMin<<min(s.failures, 10), showRetryMax))
	s.failures++
	if s.failures >= showProblemAfter {
		k.report.DirectoryProblem = holder.Describe(err)
	}
}

// retryNow ends the delay after a failure.
func (s *shower) retryNow() {
	if !s.due.IsZero() {
		s.due = time.Now()
	}
}

// limitWait shortens the holder's wait for an event to the time at which the directories need attention.
func (s *shower) limitWait(wait time.Duration) time.Duration {
	if s.cancel == nil && !s.due.IsZero() {
		wait = min(wait, time.Until(s.due))
	}
	if left := hideAfter - s.sinceLease(); s.isShown && left > 0 {
		wait = min(wait, left)
	}
	return wait
}

// stop ends the child, if one is running.
func (s *shower) stop() {
	if s.cancel != nil {
		s.cancel()
		<-s.results
	}
}

// stepShow mounts the volumes of a holder on the live directories of a list.
func stepShow(directory, argument string) error {
	list, err := livedir.Parse([]byte(argument))
	if err != nil {
		return fmt.Errorf("decode the list of directories: %w", err)
	}

	return forEach(list, func(d livedir.Directory) error {
		switch step, err := nextStep(directory, d); {
		case err != nil || step == livedir.Done:
			return err
		case step != livedir.MountVolume:
			return fmt.Errorf("%s has no guard yet", d.Path)
		}
		return d.MountVolumeFrom(mountPoint(directory))
	})
}

// stepHide uncovers the guards beneath the volumes of a holder, wherever their directories are now.
func stepHide(directory, _ string) error {
	shown := func() (hostaccess.Mounts, error) {
		table, err := hostaccess.LocalMounts()
		device := deviceIn(table, directory)
		return slices.DeleteFunc(livedir.Volumes(table), func(m hostaccess.Mount) bool { return m.Device != device }), err
	}

	// An unmount also removes the copies of that mount. Unmounting a copy afterwards would remove its guard.
	for {
		mounts, err := shown()
		if err != nil || len(mounts) == 0 {
			return err
		}
		if err := livedir.Unmount(mounts[0].Point); err != nil {
			return err
		}
	}
}

// forEach calls work for all directories at once, so that a stalled path does not hold up the others.
func forEach(list livedir.List, work func(livedir.Directory) error) (failure error) {
	results := make(chan error)
	for _, d := range list {
		go func() { results <- work(d) }()
	}
	for range list {
		failure = errors.Join(failure, <-results)
	}
	return failure
}
