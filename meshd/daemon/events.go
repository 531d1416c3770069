package daemon

import (
	"bytes"
	"context"
	"encoding/json"
	"errors"
	"os"
	"sync"
	"time"

	"colloid.net/internal/idle"
	"colloid.net/internal/safepath"
	"colloid.net/meshd/report/events"
)

// eventSaveInterval bounds the events that a power failure loses.
const eventSaveInterval = time.Second

// eventTouchInterval is the precision with which the next run knows when this one stopped watching for outages.
const eventTouchInterval = time.Minute

// eventFile keeps the cell's events across restarts, as one JSON object per line.
type eventFile struct {
	path string

	mutex sync.Mutex
	last  uint64 // the sequence of the newest event in the file
	// room is the number of events that may still be appended. At 0 the file is written anew, because it has grown too
	// long, or may be missing or end in a partial line.
	room    int
	touched time.Time
}

// open returns the saved events. It skips damaged lines.
func (f *eventFile) open(path string) (saved events.Saved) {
	f.path = path
	if info, err := os.Stat(path); err == nil {
		saved.Until = info.ModTime().UTC()
	}

	text, _ := os.ReadFile(path) // the history is not worth refusing to start
	for line := range bytes.Lines(text) {
		var entry events.Entry
		if json.Unmarshal(line, &entry) == nil && entry.Sequence > f.last {
			saved.Entries = append(saved.Entries, entry)
			f.last = entry.Sequence
		}
	}

	return saved
}

// run saves new events until ctx is cancelled.
func (f *eventFile) run(ctx context.Context, d *Daemon) {
	for ; ctx.Err() == nil; <-idle.Next(eventSaveInterval) {
		f.save(func(after uint64) []events.Entry {
			result := make(chan []events.Entry, 1)
			d.inbox.post(func() { result <- d.assembly.Events.Since(after) })
			select {
			case entries := <-result:
				return entries
			case <-ctx.Done():
				return nil
			}
		})
	}
}

// save adds the new events, which it gets from a function like events.Log.Since. A full disk has an alarm of its own, so
// an error only makes the next call start over.
func (f *eventFile) save(since func(after uint64) []events.Entry) {
	f.mutex.Lock()
	defer f.mutex.Unlock()

	entries := since(f.last)
	if len(entries) == 0 {
		f.touch()
		return
	}

	if len(entries) <= f.room && f.append(entries) == nil {
		f.room -= len(entries)
		f.last = entries[len(entries)-1].Sequence
		return
	}

	f.room = 0
	entries = since(0)
	if len(entries) > 0 && safepath.WriteFile(f.path, eventLines(entries), 0o600) == nil {
		f.room = events.Retained
		f.last = entries[len(entries)-1].Sequence
	}
}

// touch keeps the modification time of the file recent while there are no events.
func (f *eventFile) touch() {
	if time.Since(f.touched) >= eventTouchInterval {
		f.touched = time.Now()
		_ = os.Chtimes(f.path, f.touched, f.touched) // the next run then reports a longer absence
	}
}

func (f *eventFile) append(entries []events.Entry) error {
	file, err := os.OpenFile(f.path, os.O_WRONLY|os.O_APPEND, 0)
	if err != nil {
		return err
	}
	_, err = file.Write(eventLines(entries))
	return errors.Join(err, file.Sync(), file.Close())
}

func eventLines(entries []events.Entry) []byte {
	var text bytes.Buffer
	encoder := json.NewEncoder(&text)
	for _, entry := range entries {
		_ = encoder.Encode(entry) // fails only for a year above 9999, and then writes nothing
	}
	return text.Bytes()
}
