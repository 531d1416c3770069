package apiserver

import (
	"strings"
	"testing"
	"time"

	"colloid.net/internal/testenv"
	"colloid.net/ipc/api"
	"colloid.net/ipc/unixsock"
)

// A client that keeps opening streams without reading the rejections is disconnected, so they cannot accumulate.
// Covers: F136.
func TestUnreadRefusalsOfStreamsAreBounded(t *testing.T) {
	ours, theirs := pairOf(t)
	s := streamServer(t)
	c := newClient(s, theirs, unixsock.Credentials{UID: 12345}, levelRead)
	if reason := s.add(c); reason != "" {
		t.Fatal(reason)
	}

	open := (&api.StreamOpen{Handle: 1, Kind: api.StreamExec, Name: "spread.web"}).Append(nil)
	_ = ours.SetWriteDeadline(time.Now().Add(20 * time.Second))
	largest := 0
	for i := range 100_000 {
		if api.WriteFrame(ours, byte(api.CodeStreamOpen), open) != nil {
			break
		}
		if i%100 == 0 {
			c.mutex.Lock()
			largest = max(largest, len(c.streams.buffer))
			c.mutex.Unlock()
		}
	}

	if limit := 2 * api.StreamQueueMax; largest > limit {
		t.Errorf("%d bytes of rejections are queued, want at most %d", largest, limit)
	}
}

// Rejections are rate-limited per user, and a later line counts the suppressed ones.
// Covers: F135.
func TestRefusalsDoNotFloodTheLog(t *testing.T) {
	j := &journal{}
	r := refusals{log: j.log}
	start := time.Now()
	const each = 5000

	for i := range each {
		r.say(start.Add(time.Duration(i)*time.Millisecond), refusedStream, &unixsock.Credentials{UID: 7, PID: i}, "was refused a stream")
	}

	r.say(start, refusedStream, &unixsock.Credentials{UID: 8}, "was refused a stream")
	r.say(start, refusedCommand, &unixsock.Credentials{UID: 7}, "was refused a command")
	if text := j.text(); len(j.lines) != refusalLines+2 || !strings.Contains(text, "uid 8") || !strings.Contains(text, "a command") {
		t.Fatalf("%d lines:\n%s", len(j.lines), text)
	}

	r.say(start.Add(refusalWindow), refusedStream, &unixsock.Credentials{UID: 7}, "was refused a stream")
	if last := j.lines[len(j.lines)-1]; !strings.HasSuffix(last, "and 4995 earlier lines were suppressed") {
		t.Error(last)
	}

	for uid := range uint32(each) { // a container has many users
		r.say(start.Add(refusalWindow), refusedConnection, &unixsock.Credentials{UID: 100 + uid}, "was refused")
	}

	if len(r.told) > refusalKeysMax+1 || len(j.lines) > 2*refusalKeysMax {
		t.Errorf("%d told apart, %d lines", len(r.told), len(j.lines))
	}
	if r.say(start.Add(3*refusalWindow), refusedPlace, &unixsock.Credentials{UID: 3}, "was refused"); len(r.told) != 1 {
		t.Errorf("the rate limiter still tracks %d keys", len(r.told))
	}
}

// The log limit applies to streams, commands and connections.
// Covers: F135.
func TestRefusedStreamsAndCommandsAreBounded(t *testing.T) {
	j := &journal{}
	ours, theirs := pairOf(t)
	s := streamServer(t)
	s.refusals.log = j.log

	c := newClient(s, theirs, unixsock.Credentials{UID: 12345}, levelRead)
	if reason := s.add(c); reason != "" {
		t.Fatal(reason)
	}

	_ = ours.SetDeadline(time.Now().Add(20 * time.Second))
	open := (&api.StreamOpen{Handle: 1, Kind: api.StreamExec, Name: "spread.web"}).Append(nil)
	for range 100 {
		if err := api.WriteFrame(ours, byte(api.CodeStreamOpen), open); err != nil {
			t.Fatal(err)
		}
	}

	for range 100 {
		s.execute(&c.who, levelRead, api.CodeSet, nil)
	}

	testenv.Eventually(t, "the refusals", func() bool { return strings.Count(j.text(), "a stream of kind") >= refusalLines })
	time.Sleep(50 * time.Millisecond)
	if n := strings.Count(j.text(), "\n") + 1; n > 2*refusalLines {
		t.Errorf("%d lines:\n%s", n, j.text())
	}
}
