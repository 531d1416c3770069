package proxy

import (
	"net/http"
	"sync"
	"time"
)

// A route counts as erring once its instances have answered with nothing but 5xx, at least streakMin times over
// streakSpan. That is forgotten streakMemory after the last one, because nothing is known without visitors.
const (
	streakMin    = 3
	streakSpan   = 10 * time.Second
	streakMemory = 5 * time.Minute
)

// errorStreak counts the consecutive server errors of a route's instances. It only informs status: a client can provoke
// such errors, so they must not affect routing.
type errorStreak struct {
	mutex       sync.Mutex
	count       int
	first, last time.Time
}

func (s *errorStreak) note(status int, now time.Time) {
	s.mutex.Lock()
	defer s.mutex.Unlock()

	if status < http.StatusInternalServerError {
		s.count = 0
		return
	}
	if s.count == 0 || now.Sub(s.last) > streakMemory {
		s.count, s.first = 0, now
	}

	s.count++
	s.last = now
}

// isErring reports whether the streak is long enough, and has gone on since the given time.
func (s *errorStreak) isErring(now, since time.Time) bool {
	s.mutex.Lock()
	defer s.mutex.Unlock()

	isRecent := now.Sub(s.last) <= streakMemory && !s.last.Before(since)
	return isRecent && s.count >= streakMin && s.last.Sub(s.first) >= streakSpan
}
