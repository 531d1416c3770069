package helperlink

import (
	"context"
	"net"
	"time"

	"golang.org/x/sys/unix"

	"colloid.net/internal/idle"
)

const (
	redialDelay  = 250 * time.Millisecond
	policyPeriod = time.Second // a running helper reads its policy as often
)

// Dial keeps the link connected to the helper's socket until ctx is cancelled. After Rest, it connects again only when the
// helper's policy file has changed. It must run on its own goroutine.
func (l *Link) Dial(ctx context.Context, socket, policy string) {
	l.isDialed.Store(true)
	for failing := false; ctx.Err() == nil; {
		// The helper reads the file after this, so no change is missed.
		before := stampOf(policy)

		conn, err := net.DialUnix("unix", nil, &net.UnixAddr{Name: socket})
		if err == nil {
			l.Serve(conn)
		} else if !failing {
			l.log.Warn("cannot connect to helper; retrying", "error", err)
		}
		failing = err != nil

		time.Sleep(redialDelay)
		if !l.isResting.Load() {
			continue
		}

		for ctx.Err() == nil && stampOf(policy) == before {
			<-idle.Next(policyPeriod)
		}
		l.wake()
	}
}

// Rest hangs up on a helper that has nothing to do until its policy changes, so that it can exit. It has no effect
// without Dial, because the launcher would not start the helper again.
func (l *Link) Rest() {
	r := l.ring
	l.loop.Post(func() {
		if r != nil && l.ring == r && l.isDialed.Load() {
			l.isResting.Store(true)
			l.Close()
		}
	})
}

// wake ends a rest. The helper counts as starting from now on.
func (l *Link) wake() {
	l.loop.Post(func() {
		l.isResting.Store(false)
		l.awaySince = time.Now()
		time.AfterFunc(UnresponsiveAfter, func() { l.loop.Post(l.Report) }) // a normal start raises no alarm
	})
}

// A stamp changes with the content, owner or mode of a file. That of a missing file is zero.
type stamp struct {
	inode   uint64
	size    int64
	changed unix.Timespec
}

func stampOf(path string) stamp {
	var info unix.Stat_t
	if unix.Stat(path, &info) != nil {
		return stamp{}
	}
	return stamp{info.Ino, info.Size, info.Ctim}
}
