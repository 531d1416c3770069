package archive

import (
	"os"
	"slices"
	"testing"
)

func TestAnImportRenamesOrRefusesForeignDirectories(t *testing.T) {
	tree := t.TempDir()
	if err := os.Mkdir(tree+"/prod-data", 0o755); err != nil {
		t.Fatal(err)
	}
	if ArrangeImport(tree, []string{"staging-uploads"}, "staging") == nil {
		t.Error("accepted an archive without the volume")
	}

	err := ArrangeImport(tree, []string{"staging-data"}, "staging")
	if names, _ := VolumesIn(tree); err != nil || !slices.Equal(names, []string{"staging-data"}) {
		t.Errorf("got %v, %v", names, err)
	}
}
