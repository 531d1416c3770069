package client

import (
	"slices"
	"testing"
)

func TestSocketPathCandidates(t *testing.T) {
	places := func(flag string, variables map[string]string) []string {
		a := &App{Socket: flag, Variable: func(n string) string { return variables[n] }}
		return a.SocketPaths()
	}

	all := map[string]string{"COLLOID_SOCKET": "/s", "COLLOID_DIR": "/d", "HOME": "/h"}
	for _, c := range []struct{ got, want []string }{
		{places("/f", all), []string{"/f"}},
		{places("", all), []string{"/s"}},
		{places("", map[string]string{"COLLOID_DIR": "/d"}), []string{"/d/run/colloid.sock", "/d/colloid.sock"}},
		{places("", map[string]string{"HOME": "/h"}),
			[]string{"/run/colloid/colloid.sock", "/h/.local/state/colloid/run/colloid.sock"}},
	} {
		if !slices.Equal(c.got, c.want) {
			t.Errorf("places %q, want %q", c.got, c.want)
		}
	}
}
