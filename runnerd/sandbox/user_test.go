package sandbox

import (
	"os"
	"path/filepath"
	"testing"
)

func TestImageCannotRedefineANumericUser(t *testing.T) {
	image := t.TempDir()
	for name, text := range map[string]string{"passwd": "1000:x:0:0::/root:/bin/sh\n", "group": "1000:x:0:\n"} {
		if err := os.WriteFile(filepath.Join(image, name), []byte(text), 0o600); err != nil {
			t.Fatal(err)
		}
	}

	open := func(name string) (*os.File, error) { return os.Open(filepath.Join(image, filepath.Base(name))) }
	id, err := resolveUser(&Config{User: "1000:1000", Count: IDCount}, open)
	if err != nil || id.UID != 1000 || id.GID != 1000 {
		t.Errorf("got %+v, %v", id, err)
	}
}
