package machineid

import (
	"os"
	"path/filepath"
	"testing"
)

func TestOnlyAnotherMachineLosesTheIdentity(t *testing.T) {
	defer func(original string) { source = original }(source)
	source = filepath.Join(t.TempDir(), "machine-id")
	directory := t.TempDir()

	for i, start := range []struct {
		machine string
		isCopy  bool
	}{{"a\n", false}, {"a", false}, {"", false}, {"b\n", true}, {"b\n", false}} {
		os.WriteFile(source, []byte(start.machine), 0o600)
		for _, name := range []string{"key", "key.log", "data"} {
			os.WriteFile(filepath.Join(directory, name), nil, 0o600)
		}

		if err := SetAsideIfCopied(directory, "key", "key.*"); err != nil {
			t.Fatal(err)
		}
		for name, isGone := range map[string]bool{"key": start.isCopy, "key.log": start.isCopy, "data": false} {
			if _, err := os.Stat(filepath.Join(directory, name)); (err != nil) != isGone {
				t.Errorf("start %d, %s: %v", i, name, err)
			}
		}
	}

	if kept, _ := filepath.Glob(filepath.Join(directory, "copied-*", "*")); len(kept) != 2 {
		t.Errorf("the files that were kept are %v", kept)
	}
}
