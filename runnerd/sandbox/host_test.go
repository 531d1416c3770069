package sandbox

import (
	"os"
	"strings"
	"testing"

	"colloid.net/internal/safepath"
)

func TestOnlyTheCheckedDirectoryIsMounted(t *testing.T) {
	m := Mount{Source: t.TempDir(), NoLinks: true}
	checked, err := os.Open(m.Source)
	if err != nil {
		t.Fatal(err)
	}
	defer checked.Close()
	m.Identity, _ = safepath.Identity(checked)

	os.Rename(m.Source, m.Source+".old")
	os.Mkdir(m.Source, 0o755)
	if _, err := m.copySource(0); err == nil || !strings.Contains(err.Error(), "replaced") {
		t.Errorf("got %v", err)
	}
}
