package audit

import (
	"bytes"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"colloid.net/internal/background"
)

func TestAllowedActionsAreKeptAndSlowTheSender(t *testing.T) {
	path := filepath.Join(t.TempDir(), FileName)
	l, err := Open(path, new(background.Writer))
	if err != nil {
		t.Fatal(err)
	}
	defer l.Close()

	const count = 10 * burst
	for range count {
		l.Denied(Source{UID: 1}, "start", "no")
	}

	if l.Delay() != 0 {
		t.Error("refusals slow the sender")
	}

	for range count {
		l.Record(Source{UID: 1}, "start\nforged", "allowed")
		l.Flush()
	}

	raw, _ := os.ReadFile(path)
	text := string(raw)
	if n := strings.Count(text, "start?forged: allowed\t"); n != count || l.Delay() == 0 {
		t.Errorf("%d of %d actions logged, delay %v", n, count, l.Delay())
	}
	if strings.Count(text, "denied") == count || !strings.Contains(text, "refusals exceeded") {
		t.Error("refusals are not summarized")
	}

	l.size = fileMax + 1
	l.Record(Source{}, "stop", "allowed")
	l.Flush()
	if raw, _ := os.ReadFile(path); bytes.Count(raw, []byte("\n")) != 1 {
		t.Error("the log was not rotated")
	}
}
