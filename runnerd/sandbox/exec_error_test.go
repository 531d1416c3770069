package sandbox

import (
	"os"
	"path/filepath"
	"strings"
	"testing"

	"golang.org/x/sys/unix"
)

func TestAProgramThatExistsIsNotReportedAsMissing(t *testing.T) {
	for content, want := range map[string]string{
		"#!/bin/sh\r\ntrue\r\n": "Windows line endings",
		"#!/bin/bash\ntrue\n":   `"#!/bin/bash", cannot be found`,
		"\x7fELF":               "dynamic loader",
	} {
		path := filepath.Join(t.TempDir(), "start")
		if err := os.WriteFile(path, []byte(content), 0o600); err != nil {
			t.Fatal(err)
		}

		if err := execError(path, "/", unix.ENOENT); !strings.Contains(err.Error(), want) {
			t.Errorf("%q: got %v, want %q", content, err, want)
		}
	}
}
