package helper

import (
	"errors"
	"os"
	"path/filepath"
	"strings"
	"testing"
)

func TestNewerStateDirectoryIsRefusedUntouched(t *testing.T) {
	p := &Process{Directory: t.TempDir()}
	format := filepath.Join(p.Directory, "format")
	check(t, os.WriteFile(format, []byte("2\n"), 0o644))
	if err := p.Open(); !errors.Is(err, ErrMisconfigured) || !strings.Contains(err.Error(), "install the newer release") {
		t.Fatalf("got %v, want a permanent error with the remedy", err)
	}
	if entries, _ := os.ReadDir(p.Directory); len(entries) != 1 {
		t.Errorf("the directory now has %v", entries)
	}

	check(t, os.WriteFile(format, []byte("1\n"), 0o644))
	check(t, p.Open())
	p.Close()
}
