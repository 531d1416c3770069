package archtest

import (
	"os"
	"path/filepath"
	"regexp"
	"strings"
	"testing"
)

var (
	topLevelFunction  = regexp.MustCompile(`(?ms)^(?://[^\n]*\n)*func (\w+)\((?:[^\n]*}$|.*?^}$)`)
	callWithTest      = regexp.MustCompile(`(\w+)\(t\b`)
	parallelOrExcused = regexp.MustCompile(`t\.Parallel\(\)|[Nn]ot parallel|testenv\.Suite\(`)
)

// A serial test leaves the machine's other slots idle for as long as it runs.
func TestEndToEndTestsAreParallelOrSayWhyNot(t *testing.T) {
	paths, _ := filepath.Glob(root + "test/e2e/*_test.go")
	sources := map[string]string{}
	for _, path := range paths {
		text, err := os.ReadFile(path)
		if err != nil {
			t.Fatal(err)
		}
		for _, match := range topLevelFunction.FindAllStringSubmatch(string(text), -1) {
			sources[match[1]] = match[0]
		}
	}

	for name := range sources {
		isTest := strings.HasPrefix(name, "Test") && name != "TestMain"
		if isTest && !parallelOrExcused.MatchString(withHelpers(sources, name, map[string]bool{})) {
			t.Errorf("test/e2e: call t.Parallel in %s, or give the reason in a comment that begins with \"Not parallel\"", name)
		}
	}
}

// withHelpers returns the source of a function, and of those to which it passes its test.
func withHelpers(sources map[string]string, name string, seen map[string]bool) string {
	seen[name] = true
	source := sources[name]
	for _, call := range callWithTest.FindAllStringSubmatch(source, -1) {
		if !seen[call[1]] {
			source += withHelpers(sources, call[1], seen)
		}
	}
	return source
}
