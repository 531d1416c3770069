package client

import (
	"os"
	"path/filepath"
	"testing"

	"colloid.net/internal/trust"
)

func TestRootFallsBackToTheLinksKeyAndRecords(t *testing.T) {
	check := func(err error) {
		t.Helper()
		if err != nil {
			t.Fatal(err)
		}
	}

	variables := map[string]string{"HOME": t.TempDir(), "COLLOID_DIR": t.TempDir()}
	newApp := func(isRoot bool) *App {
		return &App{Root: isRoot, pushedBase: "cluster-1", Variable: func(name string) string { return variables[name] }}
	}
	signer := func(isRoot bool) (key trust.Key) {
		if private, err := OperatorKey(newApp(isRoot)); err == nil {
			key = trust.PublicKey(private)
		}
		return key
	}

	// An earlier version has left a key, a consent and a record in root's home.
	a := newApp(true)
	home := a.configDirectory()
	record := func() Record[string] { return recordIn[string](a.PushedImages(), "web") }
	check(record().Save(new("pushed")))
	check(writeLinkKey(home))
	a.consents = map[string][]string{"/srv/shop": {"/srv/shop.env"}}
	check(a.saveConsents())
	own := signer(true)

	check(newApp(true).EnsureLinkKey())
	if record().Load() == nil {
		t.Error("a command that was running has lost a record")
	}

	link, err := LinkPublicKey(a)
	check(err)
	if signer(true) != own || own == link {
		t.Error("the link's key has taken the place of root's own")
	}

	check(os.RemoveAll(home))
	check(a.EnsureLinkKey())
	if signer(true) != link || !signer(false).IsZero() {
		t.Error("the link's key must serve root, and nobody else")
	}
	if _, err := OwnKey(a); err == nil {
		t.Error("the link's key could be made an admin's")
	}
	if value := record().Load(); value == nil || *value != "pushed" || len(a.readConsents()["/srv/shop"]) != 1 {
		t.Error("root has lost a record or a consent")
	}

	for _, name := range []string{linkKeyName, consentsName, pushedName} {
		info, err := os.Stat(filepath.Join(LinkDirectory(a.Variable), name))
		check(err)
		if info.Mode().Perm()&0o077 != 0 {
			t.Errorf("%s has the mode %v", name, info.Mode())
		}
	}

	variables[EnvironmentOperatorKey] = filepath.Join(home, "missing.key")
	if !signer(true).IsZero() {
		t.Error("the link's key has taken the place of a named one")
	}
}
