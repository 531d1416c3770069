// Command mutants tests the tests. It plants realistic bugs, one at a time, and fails unless a test catches each.
// The bugs reach the compiler through go's -overlay flag, so the tree is never changed.
//
//	go run ./test/mutants                  # all of them
//	go run ./test/mutants 'lease|^edge-'   # those whose names match
//
// Run it in the root of the repository. The exit status is 1 if a bug survives or cannot be tried, and 2 for invalid
// arguments.
package main

import (
	"bytes"
	"encoding/json"
	"errors"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"time"
)

// A mutant is a bug, and the tests that should catch it.
type mutant struct {
	name  string // begins with the area, so that a pattern can select it
	file  string // relative to the root of the repository
	edits []edit
	suite
}

// An edit replaces a text that occurs exactly once in a file.
type edit struct{ old, new string }

// A suite selects tests. They run in the full tier.
type suite struct {
	directory string
	tests     string // as for go test -run
}

func main() {
	selected, err := selectMutants(os.Args[1:])
	if err != nil {
		fmt.Fprintln(os.Stderr, "mutants:", err)
		os.Exit(2)
	}

	caught := 0
	sound := map[suite]bool{}
	for _, m := range selected {
		began := time.Now()
		test, err := m.try(sound)
		if err != nil {
			fmt.Printf("FAIL   %s: %v\n", m.name, err)
			continue
		}

		caught++
		fmt.Printf("caught %s: %s (%.0f s)\n", m.name, test, time.Since(began).Seconds())
	}

	fmt.Printf("%d of %d mutants were caught\n", caught, len(selected))
	if caught < len(selected) {
		os.Exit(1)
	}
}

// selectMutants returns the mutants whose names match one of the patterns, or all if there is none.
func selectMutants(patterns []string) ([]mutant, error) {
	pattern, err := regexp.Compile(strings.Join(patterns, "|"))
	if err != nil {
		return nil, err
	}

	selected := slices.DeleteFunc(slices.Clone(mutants), func(m mutant) bool { return !pattern.MatchString(m.name) })
	if len(selected) == 0 {
		return nil, fmt.Errorf("no name matches %q: see test/mutants/mutants.go", pattern)
	}

	return selected, nil
}

// apply returns the contents of the mutant's file, with the bug.
func (m mutant) apply(root string) (string, error) {
	raw, err := os.ReadFile(filepath.Join(root, m.file))
	if err != nil {
		return "", err
	}

	source := string(raw)
	for _, e := range m.edits {
		if count := strings.Count(source, e.old); count != 1 {
			return "", fmt.Errorf("%s contains %q %d times, want once: plant the same bug in the new code", m.file, e.old, count)
		}
		source = strings.Replace(source, e.old, e.new, 1)
	}

	return source, nil
}

// try returns the name of a test that catches the mutant. sound holds the suites that are known to pass without a bug.
func (m mutant) try(sound map[suite]bool) (test string, err error) {
	// A test that fails anyway would seem to catch everything.
	if !sound[m.suite] {
		failed, err := m.run()
		if err != nil {
			return "", err
		}
		if failed != "" {
			return "", fmt.Errorf("%s fails even without the bug", failed)
		}
		sound[m.suite] = true
	}

	directory, err := os.MkdirTemp("", "mutant")
	if err != nil {
		return "", err
	}
	defer os.RemoveAll(directory)

	overlay, err := m.writeOverlay(directory)
	if err != nil {
		return "", err
	}

	// Go would reuse the earlier result if the bug is only in a program that the test builds.
	test, err = m.run("-overlay="+overlay, "-count=1")
	if err == nil && test == "" {
		return "", fmt.Errorf("it survives the tests %s of %s", m.tests, m.directory)
	}

	return test, err
}

// writeOverlay writes the mutated file to a directory, and returns the argument for -overlay.
func (m mutant) writeOverlay(directory string) (string, error) {
	source, err := m.apply(".")
	if err != nil {
		return "", err
	}

	mutated := filepath.Join(directory, "mutant.go")
	if err := os.WriteFile(mutated, []byte(source), 0o600); err != nil {
		return "", err
	}

	overlay := filepath.Join(directory, "overlay.json")
	contents, _ := json.Marshal(map[string]map[string]string{"Replace": {m.file: mutated}}) // cannot fail for strings
	return overlay, os.WriteFile(overlay, contents, 0o600)
}

// run returns the first test of the suite that fails, or "". Code that does not compile is an error, and so is a suite
// of which no test runs. The flags go into GOFLAGS, so that they also apply to the daemons that a test builds.
func (s suite) run(flags ...string) (failed string, err error) {
	command := exec.Command("go", "test", "-json", "-vet=off", "-failfast", "-run", s.tests, "./"+s.directory)
	command.Env = append(os.Environ(), "COLLOID_TIER=full", "GOFLAGS="+os.Getenv("GOFLAGS")+" "+strings.Join(flags, " "))
	command.Stderr = os.Stderr
	events, exit := command.Output()

	var output strings.Builder
	hasPassed := false
	for line := range bytes.Lines(events) {
		var event struct{ Action, Test, Output string }
		if json.Unmarshal(line, &event) != nil {
			continue
		}
		if event.Test != "" && event.Action == "fail" {
			return event.Test, nil
		}

		hasPassed = hasPassed || (event.Test != "" && event.Action == "pass")
		output.WriteString(event.Output)
	}

	if exit != nil {
		return "", fmt.Errorf("go test: %w\n%s", exit, &output)
	}
	if !hasPassed {
		return "", errors.New("none of its tests has run on this machine")
	}

	return "", nil
}
