package security

import (
	"errors"
	"io"
	"io/fs"
	"os"
	"path/filepath"
	"testing"

	"colloid.net/cli/client"
	"colloid.net/cli/filetree"
	"colloid.net/internal/testenv"
	"colloid.net/internal/trust/trusttest"
)

func TestRootGivesAnAccountOnlyTheKeysInItsConfiguration(t *testing.T) {
	testenv.Needs(t, testenv.OtherUsers)
	home := t.TempDir()
	if err := os.Chown(home, 1234, 567); err != nil {
		t.Fatal(err)
	}

	variables := map[string]string{"HOME": home}
	a := &client.App{Errors: io.Discard, Variable: func(name string) string { return variables[name] }}
	named := filepath.Join(home, "named.key")
	_, ownErr := EnsureOperatorKey(a)
	_, namedErr := createRootKey(a, named)
	err := errors.Join(ownErr, namedErr, SaveRootKey(a, trusttest.Private("root")), saveReview(a, trusttest.Key("root"), []string{"a line"}))
	if err != nil {
		t.Fatal(err)
	}

	if SaveRootKey(a, trusttest.Private("root")) == nil {
		t.Error("a key has been replaced")
	}

	err = filepath.Walk(home, func(path string, info fs.FileInfo, err error) error {
		if err == nil && (filetree.Owner(info) == "1234:567") == (path == named) {
			t.Errorf("%s has the owner %s", path, filetree.Owner(info))
		}
		return err
	})
	if err != nil {
		t.Error(err)
	}
}
