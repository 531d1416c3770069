package main

import (
	"go/parser"
	"go/token"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"testing"
)

const root = "../.."

// The mutants run only in the soak. This test notices at once when a change has left one behind.
func TestEveryMutantStillApplies(t *testing.T) {
	seen := map[string]bool{}
	for _, m := range mutants {
		if seen[m.name] {
			t.Errorf("two mutants are named %s", m.name)
		}
		seen[m.name] = true

		source, err := m.apply(root)
		if err == nil {
			_, err = parser.ParseFile(token.NewFileSet(), m.file, source, parser.SkipObjectResolution)
		}
		if err != nil {
			t.Errorf("%s: %v", m.name, err)
		}

		if !slices.ContainsFunc(testsIn(t, m.directory), regexp.MustCompile(m.tests).MatchString) {
			t.Errorf("%s: no test of %s matches %s", m.name, m.directory, m.tests)
		}
	}
}

var testDeclaration = regexp.MustCompile(`(?m)^func (Test\w+)\(`)

func testsIn(t *testing.T, directory string) (names []string) {
	files, _ := filepath.Glob(filepath.Join(root, directory, "*_test.go"))
	for _, file := range files {
		source, err := os.ReadFile(file)
		if err != nil {
			t.Fatal(err)
		}

		for _, match := range testDeclaration.FindAllSubmatch(source, -1) {
			names = append(names, string(match[1]))
		}
	}

	return names
}
