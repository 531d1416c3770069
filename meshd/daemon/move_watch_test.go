package daemon

import (
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"colloid.net/internal/movejournal"
)

func TestReleasedMoveWithoutACommandRaisesAnAlarm(t *testing.T) {
	path := filepath.Join(t.TempDir(), movejournal.Name)
	const journal = `{"shop": {"directory": "/srv/shop", "released": true}, "blog": {"directory": "/srv/blog"}}`
	if err := os.WriteFile(path, []byte(journal), 0o600); err != nil {
		t.Fatal(err)
	}

	if alarm := moveAlarm(path, time.Now()); alarm.Text != "" {
		t.Errorf("a move on which a command works has the alarm %q", alarm.Text)
	}

	later := time.Now().Add(2 * moveUnattendedAfter)
	if alarm := moveAlarm(path, later); !strings.Contains(alarm.Text, "the move of shop from") || !strings.Contains(alarm.Hint, "/srv/shop") {
		t.Errorf("got %+v", alarm)
	}
	if alarm := moveAlarm(path+".missing", later); alarm.Text != "" {
		t.Errorf("a host without a journal has the alarm %q", alarm.Text)
	}
}

func TestPreparedMoveWithoutACommandRaisesAnAlarm(t *testing.T) {
	path := filepath.Join(t.TempDir(), movejournal.Name)
	if err := os.WriteFile(path, []byte(`{"shop": {"preparing": true}}`), 0o600); err != nil {
		t.Fatal(err)
	}

	if alarm := moveAlarm(path, time.Now().Add(2*moveUnattendedAfter)); !strings.Contains(alarm.Hint, "colloid moved abandon shop") {
		t.Errorf("got %+v", alarm)
	}
}

func FuzzMoveAlarm(f *testing.F) {
	f.Add(`{"shop": {"directory": "/srv/shop", "released": true}}`)
	f.Add(`{"shop": null}`)
	path := filepath.Join(f.TempDir(), movejournal.Name)

	f.Fuzz(func(t *testing.T, journal string) {
		if err := os.WriteFile(path, []byte(journal), 0o600); err != nil {
			t.Fatal(err)
		}

		alarm := moveAlarm(path, time.Now().Add(2*moveUnattendedAfter))
		if (alarm.Text == "") != (alarm.Hint == "") {
			t.Errorf("got %+v, want both a text and a hint, or neither", alarm)
		}
	})
}
