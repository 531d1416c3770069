package main

import (
	"maps"
	"os"
	"slices"
	"strings"
	"testing"
	"testing/fstest"
)

func TestLandedInvariantsHaveTests(t *testing.T) {
	entries, err := parse(list)
	if err != nil {
		t.Fatal(err)
	}

	found, err := scan(os.DirFS("../.."))
	if err != nil {
		t.Fatal(err)
	}
	if err := report(&strings.Builder{}, entries, found); err != nil {
		t.Fatal(err)
	}
}

// Only tests that run count as coverage.
func TestScanFindsTestsAndScenarios(t *testing.T) {
	test := func(ids, body string) string {
		return "// Covers: " + ids + ".\nfunc TestCase(t *testing.T) {" + body + "}\n"
	}

	found, err := scan(fstest.MapFS{
		"a/x_test.go": {Data: []byte("package a\n" + test("F57, F58", " check(t) ") +
			test("SAFE-1", "\n\tt.Run(\"a\", f)\n") + "// Covers: F59.\nfunc FuzzCase(f *testing.F) { f.Fuzz(g) }\n" +
			test("F60", "\n\tif testing.Short() {\n\t\tt.Skip()\n\t}\n\tcheck(t)\n") +
			test("F3", "") + test("F4", " t.Skip(\"later\"); check(t) ") +
			test("F5", " t.Log(1) ") + test("F6", "\n\treturn\n\tcheck(t)\n") +
			"var text = `\n" + test("F7", " check(t) ") + "`\n/*\n" + test("F8", " check(t) ") + "*/\n" +
			"// Covers: F10.\nfunc BenchmarkCase(b *testing.B) { check(b) }\n" +
			"// Covers: F11.\nfunc (s suite) TestMethod(t *testing.T) { check(t) }\n")},
		"a/never_test.go":     {Data: []byte("//go:build never\n\npackage a\n" + test("F12", " check(t) "))},
		"a/arm_test.go":       {Data: []byte("//go:build arm64 && linux\n\npackage a\n" + test("F61", " check(t) "))},
		"a/norace_test.go":    {Data: []byte("// Words.\n\n//go:build !race\n\npackage a\n" + test("F62", " check(t) "))},
		"a/x.go":              {Data: []byte("package a\n" + test("F1", " check(t) "))},
		scenarios + "one.txt": {Data: []byte("# a story about (AVAIL-2, F46)\nshow F9\n")},
		"a/testdata/one.txt":  {Data: []byte("# no story (F13)\n")},
		".git/y_test.go":      {Data: []byte("package a\n" + test("F2", " check(t) "))},
		"_old/y_test.go":      {Data: []byte("package a\n" + test("F14", " check(t) "))},
	})
	if err != nil {
		t.Fatal(err)
	}

	want := []string{"AVAIL-2", "F46", "F57", "F58", "F59", "F60", "F61", "F62", "SAFE-1"}
	if got := slices.Sorted(maps.Keys(found)); !slices.Equal(got, want) {
		t.Errorf("%v are held, want %v", got, want)
	}
	if _, err := scan(fstest.MapFS{"a/x_test.go": {Data: []byte("func TestBroken(")}}); err == nil {
		t.Error("an unreadable file was silently skipped")
	}
}

func TestReportListsUncoveredIDs(t *testing.T) {
	entries, err := parse("F1 landed # a comment\nF2 later: not built\nSAFE-1 landed\n")
	if err != nil {
		t.Fatal(err)
	}

	err = report(&strings.Builder{}, entries, map[string][]string{"F1": {"a"}, "F3": {"b"}})
	if err == nil || !strings.Contains(err.Error(), "SAFE-1") || !strings.Contains(err.Error(), "F3") ||
		strings.Contains(err.Error(), "F2") {
		t.Fatal(err)
	}
}

func TestParseRejectsInvalidInput(t *testing.T) {
	for _, text := range []string{"F1", "F1 later:", "G1 landed", "F1 landed\nF1 landed", "F1 soon"} {
		if _, err := parse(text); err == nil {
			t.Errorf("%q was accepted", text)
		}
	}
}
