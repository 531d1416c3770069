package apiserver

import (
	"fmt"
	"sync"
	"time"

	"colloid.net/ipc/unixsock"
)

// Rate limits for logging rejected clients. Any local user can cause rejections and must not be able to flood the log.
const (
	// At most refusalLines are logged per kind and user in each refusalWindow. The next line reports how many were
	// suppressed.
	refusalLines  = 5
	refusalWindow = 10 * time.Second
	// refusalKeysMax limits the (kind, user) pairs tracked. The rest share one budget.
	refusalKeysMax = 64
)

// refusalKind is the reason a client was rejected.
type refusalKind byte

const (
	refusedConnection refusalKind = iota
	refusedPlace                  // no free connection slot
	refusedCommand
	refusedStream
	refusedSlow   // the request timed out
	refusedUnread // replies are not read
	refusedSharing
)

// refusals is a rate-limited log of rejected clients. Its lock is acquired last.
type refusals struct {
	log   func(line string)
	mutex sync.Mutex
	told  map[refusalKey]*refusalCount
}

type refusalKey struct {
	kind refusalKind
	uid  uint32
}

type refusalCount struct {
	since             time.Time
	lines, suppressed int
}

// say logs a line or counts it as suppressed.
func (r *refusals) say(now time.Time, kind refusalKind, who *unixsock.Credentials, format string, arguments ...any) {
	r.mutex.Lock()
	defer r.mutex.Unlock()

	told := r.of(now, refusalKey{kind, who.UID})
	if now.Sub(told.since) >= refusalWindow {
		told.since, told.lines = now, 0
	}
	told.lines++
	if told.lines > refusalLines {
		told.suppressed++
		return
	}

	more := ""
	if told.suppressed > 0 {
		more = fmt.Sprintf(", and %d earlier lines were suppressed", told.suppressed)
		told.suppressed = 0
	}

	r.log(fmt.Sprintf("control: uid %d (pid %d) %s%s", who.UID, who.PID, fmt.Sprintf(format, arguments...), more))
}

// of returns the counters for key, evicting expired entries if needed.
func (r *refusals) of(now time.Time, key refusalKey) *refusalCount {
	if told := r.told[key]; told != nil {
		return told
	}

	if len(r.told) >= refusalKeysMax {
		for other, told := range r.told {
			if now.Sub(told.since) >= refusalWindow {
				delete(r.told, other)
			}
		}
	}

	if len(r.told) >= refusalKeysMax {
		key = refusalKey{kind: refusedSharing}
	}

	told := r.told[key]
	if told == nil {
		if r.told == nil {
			r.told = map[refusalKey]*refusalCount{}
		}
		told = &refusalCount{since: now}
		r.told[key] = told
	}

	return told
}
