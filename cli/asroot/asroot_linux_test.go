package asroot

import (
	"os"
	"path/filepath"
	"strings"
	"testing"
)

func TestSudoAsksForAPasswordOnlyOnATerminal(t *testing.T) {
	const free = `echo "sudo $*"`
	const guarded = `[ "$1" != -n ] || { echo "a password is required" >&2; exit 1; }; ` + free
	for _, c := range []struct {
		sudo           string
		isRoot, mayAsk bool
		want           string
	}{
		{sudo: free, isRoot: true, want: "hello"},
		{sudo: free, want: "sudo -n echo hello"},
		{sudo: free, mayAsk: true, want: "sudo -n echo hello"},
		{sudo: guarded, mayAsk: true, want: "sudo echo hello"},
		{sudo: guarded, want: "a password is required"},
	} {
		directory := t.TempDir()
		if err := os.WriteFile(filepath.Join(directory, "sudo"), []byte("#!/bin/sh\n"+c.sudo+"\n"), 0o700); err != nil {
			t.Fatal(err)
		}
		t.Setenv("PATH", directory+":"+SystemPath)

		r := Runner{IsRoot: c.isRoot, MayAsk: c.mayAsk}
		output, err := r.Output(t.Context(), "echo", "hello")
		got := strings.TrimSpace(string(output))
		if err != nil {
			got = err.Error()
		}
		if got != c.want {
			t.Errorf("%+v: got %q", c, got)
		}
	}
}
