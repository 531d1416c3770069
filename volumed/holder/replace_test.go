package holder

import (
	"io/fs"
	"os"
	"slices"
	"strings"
	"testing"
	"testing/fstest"
)

func TestAnInterruptedReplacementLeavesNoMixture(t *testing.T) {
	for files, want := range map[string]string{
		"a/old b/old .import/a/new":                           "a/old b/old",
		"a/old b/old .ready/.old/x .ready/a/new .ready/c/new": "a/new c/new",
		".ready/.old/a/old b/old .ready/a/new .ready/b/new":   "a/new b/new",
		".moving/.old/a/old .moving/a/new .moving/b/new":      "a/new b/new",
		".moving/.old/a/old a/new .moving/b/new":              "a/new b/new",
		".import/.old/a/old a/new b/new lost+found/kept":      "a/new b/new lost+found/kept",
	} {
		root := t.TempDir()
		tree := fstest.MapFS{}
		for name := range strings.FieldsSeq(files) {
			tree[name] = &fstest.MapFile{}
		}

		if err := os.CopyFS(root, tree); err != nil {
			t.Fatal(err)
		}

		err := FinishReplacement(root)
		got, _ := fs.Glob(os.DirFS(root), "*/*")
		if err != nil || !slices.Equal(got, strings.Fields(want)) {
			t.Errorf("%s: got %v, %v; want %s", files, got, err, want)
		}
	}
}
