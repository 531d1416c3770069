package client

import (
	"cmp"
	"encoding/json"
	"fmt"
	"os"
	"path/filepath"
	"slices"

	"colloid.net/cli/docker/movedlist"
	"colloid.net/cli/filetree"
)

// RootKeyDefault is the file of a root key, unless --root-key names another.
const RootKeyDefault = "colloid-root.key"

// consentsName is the file, in the directory of records, that maps each project to the paths outside it that it may use.
const consentsName = "consents.json"

// Consent says how the operator allows a project to use paths outside it.
type Consent struct {
	Paths  []string // allowed for this run, with all that is below them
	MayAsk bool     // standard input is free for an answer
}

// ConsentError means that a project wants a path outside it, and that the operator has not allowed that.
type ConsentError struct{ Path, Root string }

func (e *ConsentError) Error() string {
	return fmt.Sprintf("%s is outside the project %s\n  To let the project's workloads use it, add --allow-path %[1]s", e.Path, e.Root)
}

// ProjectFiles returns the access to this machine's files for the configuration in a directory.
func (a *App) ProjectFiles(directory string, consent Consent) *filetree.Project {
	home := a.home()
	p := &filetree.Project{Root: filetree.RootOf(directory, home), Home: home}

	p.Private = []string{RootKeyDefault, filepath.Join(p.Root, RootKeyDefault)}
	if key, err := OperatorKeyFile(a); err == nil {
		p.Private = append(p.Private, key)
	}
	if own := a.configDirectory(); own != "" {
		p.Private = append(p.Private, filetree.WithLinks(own)...)
	}
	if home != "" {
		p.Private = append(p.Private, filetree.WithLinks(filepath.Join(home, ".ssh"))...)
	}

	p.Consent = func(path string) error {
		err := a.obtainConsent(p.Root, path, consent)
		if err == nil {
			a.allowed.Store(allowedPath{p.Root, path}, true)
		}
		return err
	}
	return p
}

// allowedPath is a path outside the project at root.
type allowedPath struct{ root, path string }

// AllowedPaths returns the paths outside the project in a directory that this run has had consent to use for it, sorted.
func (a *App) AllowedPaths(directory string) (all []string) {
	root := filetree.RootOf(directory, a.home())
	for key := range a.allowed.Range {
		if allowed := key.(allowedPath); allowed.root == root {
			all = append(all, allowed.path)
		}
	}

	slices.Sort(all)
	return all
}

// wasAllowedInMove reports whether the project at root has moved from this host's Docker, and could use a path then.
func (a *App) wasAllowedInMove(root, path string) bool {
	list, _ := movedlist.Read(a.Variable) // without the list, the operator is asked
	return slices.ContainsFunc(list, func(p movedlist.Project) bool {
		return slices.Contains(p.Allowed, path) && filetree.RootOf(p.Directory, a.home()) == root
	})
}

func (a *App) home() string { return cmp.Or(a.Variable("HOME"), a.Variable("USERPROFILE")) }

func (a *App) obtainConsent(root, path string, consent Consent) error {
	covers := func(allowed string) bool { return allowed == path || filetree.Contains(allowed, path) }
	if slices.ContainsFunc(consent.Paths, covers) {
		return nil
	}

	if a.consents == nil {
		a.consents = a.readConsents()
	}
	if slices.Contains(a.consents[root], path) || a.wasAllowedInMove(root, path) {
		return nil
	}

	if !consent.MayAsk {
		return &ConsentError{Path: path, Root: root}
	}

	isAllowed := a.askOnce("The project in %s wants to use %s, which is outside it. Allow that from now on? [y/N]", root, path)
	if !isAllowed {
		return &ConsentError{Path: path, Root: root}
	}

	a.consents[root] = append(a.consents[root], path)
	if err := a.saveConsents(); err != nil {
		a.Talk("warning: your answer is not remembered: %v", err)
	}
	return nil
}

func (a *App) consentsPath() (string, error) {
	if directory := a.recordDirectory(); directory != "" {
		return filepath.Join(directory, consentsName), nil
	}
	return a.PrivatePath(consentsName) // it explains the failure
}

// readConsents treats a missing or corrupt file as an empty one, which only repeats the questions.
func (a *App) readConsents() map[string][]string {
	var consents map[string][]string
	path, _ := a.consentsPath()
	text, _ := os.ReadFile(path)
	if json.Unmarshal(text, &consents) != nil || consents == nil {
		return map[string][]string{}
	}
	return consents
}

func (a *App) saveConsents() error {
	path, err := a.consentsPath()
	if err != nil {
		return err
	}

	text, _ := json.MarshalIndent(a.consents, "", "  ") // has only strings
	return WriteOwnFile(path, append(text, '\n'))
}
