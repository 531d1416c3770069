package report

import (
	"io"
	"strings"
	"testing"

	"colloid.net/internal/testenv"
)

const good = `{"Action":"start","Package":"colloid.net/a"}
{"Action":"run","Package":"colloid.net/a","Test":"TestX"}
{"Action":"output","Package":"colloid.net/a","Test":"TestX","Output":"=== RUN   TestX\n"}
{"Action":"output","Package":"colloid.net/a","Test":"TestX","Output":"    a_test.go:7: needs root: makes namespaces\n"}
{"Action":"output","Package":"colloid.net/a","Test":"TestX","Output":"--- SKIP: TestX (0.00s)\n"}
{"Action":"skip","Package":"colloid.net/a","Test":"TestX"}
{"Action":"pass","Package":"colloid.net/a","Test":"TestY"}
{"Action":"pass","Package":"colloid.net/a","Elapsed":1.25}
{"Action":"skip","Package":"colloid.net/b"}
`

func run(t *testing.T, input string) (bool, string) {
	t.Helper()
	var out strings.Builder
	result, err := Summarize(strings.NewReader(input), &out, false)
	if err != nil {
		t.Fatal(err)
	}
	return result.OK(), out.String()
}

func TestSkippedTestsAreCountedByReason(t *testing.T) {
	passed, text := run(t, good)
	if !passed {
		t.Error("a run without failures did not pass")
	}

	for _, want := range []string{"ok    a ", " 1  needs root\n",
		"2 packages (1 without tests), 2 tests, 1 skipped, 0 failures"} {
		if !strings.Contains(text, want) {
			t.Errorf("report lacks %q:\n%s", want, text)
		}
	}
}

func TestEveryKindOfFailureFailsTheRun(t *testing.T) {
	for name, input := range map[string]string{
		"test": good + `{"Action":"output","Package":"colloid.net/c","Test":"TestZ/one","Output":"    c_test.go:1: boom\n"}
{"Action":"fail","Package":"colloid.net/c","Test":"TestZ/one"}
{"Action":"fail","Package":"colloid.net/c","Test":"TestZ"}
{"Action":"fail","Package":"colloid.net/c"}
`,
		"build": good + `{"ImportPath":"colloid.net/c","Action":"build-output","Output":"c.go:1: boom\n"}
{"ImportPath":"colloid.net/c","Action":"build-fail"}
`,
		"panic": good + `{"Action":"output","Package":"colloid.net/c","Output":"boom\n"}
{"Action":"fail","Package":"colloid.net/c"}
`,
		"go itself": good + "go: boom\n",
	} {
		passed, text := run(t, input)
		if passed || !strings.Contains(text, "boom") {
			t.Errorf("%s: passed=%v\n%s", name, passed, text)
		}
	}

	if passed, _ := run(t, ""); passed {
		t.Error("a run without any tests passed")
	}
}

func TestACrashFailsTheTestsThatWereRunning(t *testing.T) {
	record := `{"Action":"run","Package":"c","Test":"TestInterruptedEarlier"}
{"Action":"start","Package":"c"}
{"Action":"run","Package":"c","Test":"TestPaused"}
{"Action":"pause","Package":"c","Test":"TestPaused"}
{"Action":"run","Package":"c","Test":"TestCrashed"}
{"Action":"output","Package":"c","Test":"TestCrashed","Output":"panic: boom"}
{"Action":"fail","Package":"c"}
`
	var out strings.Builder
	result, err := Summarize(strings.NewReader(record), &out, false)
	if err != nil || len(result.Failed) != 1 || result.Failed[0].Name != "TestCrashed" || !result.IsBroken {
		t.Errorf("got %+v, %v", result, err)
	}
	if !strings.Contains(out.String(), "boom") {
		t.Errorf("the report lacks the panic:\n%s", &out)
	}
}

func TestStrictModeAcceptsOnlyTierSkips(t *testing.T) {
	for input, want := range map[string]bool{
		good: false,
		strings.Replace(good, "needs root", testenv.SkipPrefix+"soak", 1):                                                             true,
		strings.NewReplacer("needs root", testenv.SkipPrefix+"soak", "--- SKIP: TestX (0.00s)", "another test's child").Replace(good): true,
	} {
		if result, err := Summarize(strings.NewReader(input), io.Discard, true); err != nil || result.OK() != want {
			t.Errorf("passed = %v, %v; want %v for\n%s", result.OK(), err, want, input)
		}
	}
}

func TestStrictModeAcceptsTheExpectedSkip(t *testing.T) {
	for expected, want := range map[string]bool{"root": true, "cgroup v1": false, "": false} {
		t.Setenv("COLLOID_EXPECTED_SKIP", expected)
		if result, err := Summarize(strings.NewReader(good), io.Discard, true); err != nil || result.OK() != want {
			t.Errorf("expecting %q: passed = %v, %v; want %v", expected, result.OK(), err, want)
		}
	}
}

func TestSummaryKeepsTheEndOfALongMessage(t *testing.T) {
	got := lastMessages([]string{
		"=== RUN   TestX\n",
		"    a_test.go:7: a script\n",
		"        its progress\n",
		"        its error\n",
		"        \n",
		"    a_test.go:9: done\n",
		"--- FAIL: TestX (0.00s)\n",
	})

	want := "\n      a_test.go:7: a script ... its error\n      a_test.go:9: done"
	if got != want {
		t.Errorf("got %q, want %q", got, want)
	}
}
