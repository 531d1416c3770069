package volumes

import (
	"os"
	"testing"

	"colloid.net/internal/workload"
)

func TestImportOfASensitivePathNeedsConfirmation(t *testing.T) {
	directory := t.TempDir()
	os.Mkdir(directory+"/.ssh", 0o700)
	os.Symlink(".ssh", directory+"/config")

	for name, mayBeAllowed := range map[string]bool{directory + "/.ssh": true, directory + "/config": true, "/etc": false, "/var": false} {
		f := Fill{Fill: workload.Fill{Directory: name}}
		if _, err := f.existsHere(); err == nil {
			t.Errorf("%s is imported without a question", name)
		}

		f.Import.Allowed = []string{name}
		if exists, err := f.existsHere(); exists != mayBeAllowed {
			t.Errorf("%s with --allow-path: %t, %v", name, exists, err)
		}
	}
}
