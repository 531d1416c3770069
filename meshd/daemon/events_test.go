package daemon

import (
	"os"
	"path/filepath"
	"testing"

	"colloid.net/meshd/report/events"
)

func TestEventFileIsBoundedAndSurvivesATornLine(t *testing.T) {
	path := filepath.Join(t.TempDir(), "events.jsonl")
	var sequence uint64
	var entries []events.Entry

	add := func(f *eventFile, count int) {
		for range count {
			sequence++
			entries = append(entries, events.Entry{Sequence: sequence, Text: "ready"})
		}
		f.save(events.New(nil, events.Saved{Entries: entries}, nil).Since)
	}

	first := new(eventFile)
	first.open(path)
	for range 10 {
		add(first, events.Retained/2)
	}

	text, err := os.ReadFile(path)
	if err != nil {
		t.Fatal(err)
	}
	if err := os.WriteFile(path, append(text, `{"sequence":`...), 0o600); err != nil {
		t.Fatal(err)
	}

	second := new(eventFile)
	if saved := len(second.open(path).Entries); saved < events.Retained || saved > 2*events.Retained {
		t.Errorf("the file has %d events", saved)
	}

	add(second, 1)
	if saved := new(eventFile).open(path).Entries; saved[len(saved)-1].Sequence != sequence {
		t.Errorf("the event after the torn line is lost")
	}
}
