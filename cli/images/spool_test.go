package images

import (
	"runtime"
	"testing"

	"colloid.net/cli/client"
)

func TestImagesStayOutOfTmp(t *testing.T) {
	if runtime.GOOS != "linux" {
		t.Skip("only Linux keeps /tmp in memory")
	}

	for chosen, want := range map[string]string{"": "/var/tmp", "/tmp": "/var/tmp", "/tmp/user/1000": "/var/tmp", "/srv/big": "/srv/big"} {
		a := &client.App{Variable: func(string) string { return chosen }}
		if got := spoolDirectory(a); got != want {
			t.Errorf("with TMPDIR=%s, images go to %s, want %s", chosen, got, want)
		}
	}
}
