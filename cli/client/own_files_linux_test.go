package client

import (
	"errors"
	"io/fs"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"colloid.net/cli/filetree"
	"colloid.net/internal/testenv"
)

// underSudo returns root's App with the empty home of the account 1234:567.
func underSudo(t *testing.T) (a *App, home string) {
	testenv.Needs(t, testenv.OtherUsers)
	home = t.TempDir()
	if err := os.Chown(home, 1234, 567); err != nil {
		t.Fatal(err)
	}

	variables := map[string]string{"HOME": home, "COLLOID_DIR": t.TempDir()}
	return &App{Root: true, Variable: func(name string) string { return variables[name] }}, home
}

// saveAll writes one file of each kind, and returns the errors.
func saveAll(a *App) []error {
	record := recordIn[string](PushedImages(filepath.Join(a.recordDirectory(), pushedName, "cluster-1")), "web")
	return []error{a.SaveReboot("1", Reboot{Drained: true}), a.saveConsents(), record.Save(new("pushed"))}
}

func TestRootLeavesAnAccountItsOwnFiles(t *testing.T) {
	a, home := underSudo(t)
	for range 2 { // the second round replaces the files
		if err := errors.Join(saveAll(a)...); err != nil {
			t.Fatal(err)
		}
	}

	var files int
	err := filepath.Walk(filepath.Join(home, ".config"), func(path string, info fs.FileInfo, err error) error {
		if err != nil {
			return err
		}
		if filetree.Owner(info) != "1234:567" || info.Mode().Perm()&0o077 != 0 {
			t.Errorf("%s has the owner %s and the mode %v", path, filetree.Owner(info), info.Mode())
		}
		if !info.IsDir() {
			files++
		}
		return nil
	})
	if err != nil || files != 3 {
		t.Errorf("%d files: %v", files, err)
	}

	if contexts, err := a.Contexts(); err != nil || !contexts.Reboots["1"].Drained {
		t.Errorf("got %+v, %v", contexts, err)
	}
}

func TestRootWritesThroughNoLinkOfAnAccount(t *testing.T) {
	a, home := underSudo(t)
	elsewhere := t.TempDir()
	if err := os.Symlink(elsewhere, filepath.Join(home, ".config")); err != nil {
		t.Fatal(err)
	}

	for _, err := range saveAll(a) {
		if err == nil || !strings.Contains(err.Error(), "without sudo") {
			t.Errorf("got %v", err)
		}
	}
	if entries, err := os.ReadDir(elsewhere); err != nil || len(entries) > 0 {
		t.Errorf("the link's target has %v: %v", entries, err)
	}
}
