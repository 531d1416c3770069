package oci

import (
	"os"
	"path/filepath"
	"testing"

	"colloid.net/internal/workload"
)

func TestFileVolumeOfFormat1StaysAFile(t *testing.T) {
	rootfs := t.TempDir()
	if err := os.Mkdir(filepath.Join(rootfs, "data"), 0o755); err != nil {
		t.Fatal(err)
	}

	for name, c := range map[string]struct {
		files  []string
		volume workload.Volume
		want   bool
	}{
		"a filled file":            {[]string{workload.SingleFile}, workload.Volume{AwaitData: 1, MountPath: "/app.db"}, true},
		"a filled directory":       {[]string{workload.SingleFile, "table"}, workload.Volume{AwaitData: 1, MountPath: "/app"}, false},
		"a named volume":           {[]string{workload.SingleFile}, workload.Volume{MountPath: "/app"}, false},
		"a directory of the image": {[]string{workload.SingleFile}, workload.Volume{AwaitData: 1, MountPath: "/data"}, false},
	} {
		volume := t.TempDir()
		for _, file := range c.files {
			if err := os.WriteFile(filepath.Join(volume, file), nil, 0o600); err != nil {
				t.Fatal(err)
			}
		}

		if got := isUnmarkedFile(volume, c.volume, rootfs); got != c.want {
			t.Errorf("%s is a file: %t", name, got)
		}
	}
}
