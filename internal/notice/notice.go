// Package notice keeps the recent events that a daemon shows as warnings in status, such as a limit that was hit or a
// setting that it had to repair.
package notice

import (
	"log/slog"
	"slices"
	"sync"
	"time"
)

// Shown is how long a notice stays after its last occurrence.
const Shown = 10 * time.Minute

// noticesMax bounds a Board. Further notices are left out until others have expired.
const noticesMax = 8

// Notice is an event with its remedy.
type Notice struct {
	Text string `json:"text"`
	Hint string `json:"hint"`
}

type entry struct {
	Notice
	last time.Time
}

// Board holds notices. The zero value is ready to use, and it is safe for concurrent use.
type Board struct {
	// Added, if not nil, is called on a new goroutine for each new notice. Set it before the first Post.
	Added func()

	mutex   sync.Mutex
	entries []entry
}

// Post adds a notice, or keeps an equal one for longer. It logs only a new notice, so callers need no rate limit.
func (b *Board) Post(text, hint string) {
	b.mutex.Lock()
	defer b.mutex.Unlock()

	b.expire()
	posted := entry{Notice{text, hint}, time.Now()}
	if i := slices.IndexFunc(b.entries, func(e entry) bool { return e.Notice == posted.Notice }); i >= 0 {
		b.entries[i] = posted
		return
	}

	if len(b.entries) < noticesMax {
		b.entries = append(b.entries, posted)
		go slog.Warn(text, "hint", hint) // a full log pipe must not block the caller
		if b.Added != nil {
			go b.Added()
		}
	}
}

// List returns the current notices, oldest first.
func (b *Board) List() (list []Notice) {
	b.mutex.Lock()
	defer b.mutex.Unlock()
	b.expire()
	for _, e := range b.entries {
		list = append(list, e.Notice)
	}
	return list
}

func (b *Board) expire() {
	b.entries = slices.DeleteFunc(b.entries, func(e entry) bool { return time.Since(e.last) > Shown })
}
