package engine

import (
	"os"
	"path/filepath"
	"testing"
)

func TestOnlyAContainerOrAVolumeIsData(t *testing.T) {
	for name, test := range map[string]struct {
		directories []string
		hasData     bool
	}{
		"missing":     {},
		"empty":       {directories: []string{"."}},
		"a skeleton":  {directories: []string{"containers", "volumes", "image/overlay2"}},
		"a volume":    {directories: []string{"volumes/shop_db"}, hasData: true},
		"a container": {directories: []string{"containers/0123"}, hasData: true},
	} {
		top := filepath.Join(t.TempDir(), "docker")
		for _, directory := range test.directories {
			if err := os.MkdirAll(filepath.Join(top, directory), 0o755); err != nil {
				t.Fatal(err)
			}
		}

		if got := mayHaveData(top); got != test.hasData {
			t.Errorf("%s: got %v", name, got)
		}
	}
}
