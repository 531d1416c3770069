package client

import (
	"testing"
)

// Relative paths are accepted; abstract socket names are rejected.
// Covers: F135.
func TestRelativeSocketPaths(t *testing.T) {
	for path, want := range map[string]string{
		"/run/colloid/colloid.sock": "/run/colloid/colloid.sock", "run/colloid.sock": "./run/colloid.sock",
		"colloid.sock": "./colloid.sock", "./colloid.sock": "./colloid.sock", "../s": "../s", "@colloid": "@colloid",
	} {
		if got := PlainPath(path); got != want {
			t.Errorf("%s became %s, want %s", path, got, want)
		}
	}
}
