// Package report summarizes the output of `go test -json`: one line for each package and each slow test, the full output of
// failures, and the number of skips for each reason.
package report

import (
	"bufio"
	"encoding/json"
	"fmt"
	"io"
	"maps"
	"os"
	"regexp"
	"slices"
	"strings"
	"time"

	"colloid.net/internal/testenv"
)

// Test names a top-level test.
type Test struct{ Package, Name string }

// Result is the outcome of a run.
type Result struct {
	// Passed lists the tests that passed, perhaps without some of their subtests.
	Passed []Test
	// PassedPackages lists the packages in which no test failed.
	PassedPackages []string
	// Skipped lists the tests that, wholly or in part, were skipped for another reason than their tier.
	Skipped []Test
	// Failed lists the tests that failed, or were running when their binary crashed.
	Failed []Test
	// Deferred lists the tests that, wholly or in part, belong to the full tier and were skipped for that reason.
	Deferred []Test
	// Guards holds the promise of each test that has called testenv.Guards.
	Guards map[Test]string
	// IsBroken is set if something went wrong besides the tests in Failed: a build failed, a test binary crashed or timed
	// out, a skip was unexpected, or no package was tested.
	IsBroken bool
}

// OK reports whether the run has succeeded.
func (r Result) OK() bool { return len(r.Failed) == 0 && !r.IsBroken }

// With returns the result of two runs together.
func (r Result) With(other Result) Result {
	guards := map[Test]string{}
	maps.Copy(guards, r.Guards)
	maps.Copy(guards, other.Guards)

	return Result{
		Passed:         slices.Concat(r.Passed, other.Passed),
		PassedPackages: slices.Concat(r.PassedPackages, other.PassedPackages),
		Skipped:        slices.Concat(r.Skipped, other.Skipped),
		Failed:         slices.Concat(r.Failed, other.Failed),
		Deferred:       slices.Concat(r.Deferred, other.Deferred),
		Guards:         guards,
		IsBroken:       r.IsBroken || other.IsBroken,
	}
}

// event is one line of `go test -json`.
type event struct {
	Action     string
	Package    string
	ImportPath string // set for build output
	Test       string
	Elapsed    float64
	Output     string
	Key, Value string // of an attribute
}

// topLevel returns the test that the event's test is part of.
func (e event) topLevel() Test {
	name, _, _ := strings.Cut(e.Test, "/")
	return Test{e.Package, name}
}

// lineSizeMax bounds one line; a test may print long ones.
const lineSizeMax = 16 << 20

// slowTest is the duration from which a test that passes gets a line of its own, so that a long package shows its progress.
const slowTest = time.Minute

// reporter collects the events of a run.
type reporter struct {
	Result
	out       io.Writer
	output    map[string][]string // keyed by package and test name, or by package only
	running   []Test              // top-level tests that have neither ended nor paused
	strict    bool                // an unexpected skip is a failure
	skipped   map[string]int      // by reason
	failed    []string            // for the summary
	tests     int
	packages  int
	untested  int
	failures  int
	subfailed map[string]bool // tests with a failed subtest, whose own output is redundant
}

// Summarize reads the events of a run and writes the summary to out. If strict is set, an unexpected skip is a failure.
func Summarize(in io.Reader, out io.Writer, strict bool) (Result, error) {
	r := &reporter{out: out, strict: strict, output: map[string][]string{}, subfailed: map[string]bool{}, skipped: map[string]int{}}
	r.Guards = map[Test]string{}

	lines := bufio.NewScanner(in)
	lines.Buffer(make([]byte, 1<<16), lineSizeMax)
	for lines.Scan() {
		var e event
		if err := json.Unmarshal(lines.Bytes(), &e); err != nil {
			fmt.Fprintf(out, "%s\n", lines.Text()) // an error from the go command itself
			r.failures++
			r.IsBroken = true
			continue
		}
		r.handle(e)
	}

	if err := lines.Err(); err != nil {
		return r.Result, err
	}

	r.summary()
	r.IsBroken = r.IsBroken || r.packages == 0
	return r.Result, nil
}

func (r *reporter) handle(e event) {
	r.trackRunning(e)

	key := e.Package + " " + e.Test
	switch e.Action {
	case "output":
		r.output[key] = append(r.output[key], e.Output)
	case "build-output":
		fmt.Fprint(r.out, e.Output)
	case "build-fail":
		r.failures++
		r.IsBroken = true
	case "attr":
		switch e.Key {
		case testenv.GuardsAttribute:
			r.Guards[e.topLevel()] = e.Value
		case testenv.WaitsAttribute:
			fmt.Fprintf(r.out, "wait  %s %s: %s\n", short(e.Package), e.Test, e.Value)
		}
	case "pass", "skip", "fail":
		if e.Test == "" {
			r.packageDone(e)
		} else {
			r.testDone(e, key)
		}
		delete(r.output, key)
	}
}

// trackRunning fails the tests that a crash has cut short, for which Go reports no result.
func (r *reporter) trackRunning(e event) {
	test := Test{e.Package, e.Test}
	if test != e.topLevel() {
		return
	}

	switch e.Action {
	case "start": // a record may continue after an interrupted run
		r.running = slices.DeleteFunc(r.running, func(t Test) bool { return t.Package == e.Package })
	case "run", "cont":
		r.running = append(r.running, test)
	case "pause", "pass", "skip", "fail":
		r.running = slices.DeleteFunc(r.running, func(t Test) bool { return t == test })
	}

	if e.Action != "fail" || e.Test != "" {
		return
	}
	for _, t := range slices.Clone(r.running) {
		if t.Package == e.Package {
			r.handle(event{Action: "fail", Package: t.Package, Test: t.Name})
		}
	}
}

func (r *reporter) testDone(e event, key string) {
	r.tests++
	test := e.topLevel()

	switch e.Action {
	case "pass":
		if test.Name == e.Test {
			r.Passed = append(r.Passed, test)
		}
		if test.Name == e.Test && e.Elapsed >= slowTest.Seconds() {
			fmt.Fprintf(r.out, "ok    %s %s %.0fs\n", short(e.Package), e.Test, e.Elapsed)
		}
	case "skip":
		reason := skipReason(r.output[key])
		kind, _, _ := strings.Cut(reason, ": ") // the cause follows, and may differ between tests
		r.skipped[kind]++

		if reason == testenv.SkipToFull && !slices.Contains(r.Deferred, test) {
			r.Deferred = append(r.Deferred, test)
		}
		if !isExpectedSkip(reason) {
			r.Skipped = append(r.Skipped, test)
		}
		if r.strict && !isExpectedSkip(reason) {
			r.failures++
			r.IsBroken = true
			fmt.Fprintf(r.out, "FAIL  %s %s: unexpected skip: %s\n", short(e.Package), e.Test, reason)
		}
	case "fail":
		if parent, _, ok := strings.CutLast(e.Test, "/"); ok {
			r.subfailed[e.Package+" "+parent] = true
		}
		if !slices.Contains(r.Failed, test) {
			r.Failed = append(r.Failed, test)
		}

		r.failures++
		r.failed = append(r.failed, short(e.Package)+" "+e.Test+lastMessages(r.output[key]))
		fmt.Fprintf(r.out, "FAIL  %s %s\n", short(e.Package), e.Test)
		if !r.subfailed[key] {
			fmt.Fprint(r.out, strings.Join(r.output[key], ""))
		}
	}
}

func (r *reporter) packageDone(e event) {
	r.packages++
	switch e.Action {
	case "skip":
		r.untested++
		return
	case "fail":
		// Package testing prints this line once all tests have run. After a crash or a timeout, some have not.
		ranToTheEnd := slices.Contains(r.output[e.Package+" "], "FAIL\n")
		hasFailedTest := slices.ContainsFunc(r.Failed, func(t Test) bool { return t.Package == e.Package })
		r.IsBroken = r.IsBroken || !ranToTheEnd || !hasFailedTest

		r.failures++
		fmt.Fprintf(r.out, "FAIL  %s\n%s", short(e.Package), strings.Join(r.output[e.Package+" "], ""))
		return
	}

	r.PassedPackages = append(r.PassedPackages, e.Package)
	fmt.Fprintf(r.out, "ok    %-32s %6.1fs\n", short(e.Package), e.Elapsed)
}

func (r *reporter) summary() {
	if len(r.skipped) > 0 {
		fmt.Fprintf(r.out, "\nskipped:\n")
	}

	skips := 0
	for _, reason := range slices.Sorted(maps.Keys(r.skipped)) {
		fmt.Fprintf(r.out, "  %4d  %s\n", r.skipped[reason], reason)
		skips += r.skipped[reason]
	}

	if len(r.failed) > 0 {
		fmt.Fprintf(r.out, "\nfailed:\n  %s\n", strings.Join(r.failed, "\n  "))
	}

	fmt.Fprintf(r.out, "\n%d packages (%d without tests), %d tests, %d skipped, %d failures\n", r.packages, r.untested,
		r.tests, skips, r.failures)
}

// lastMessages returns the first and the last line of a test's last messages, so that the summary explains a failure
// even if the log is truncated. The error of a command is usually at the end of its output.
func lastMessages(output []string) string {
	var lines []string
	first := "" // of the current message
	for _, line := range output {
		text := strings.TrimSpace(line)
		isContinuation := text != "" && strings.HasPrefix(line, " ")

		switch {
		case message.MatchString(line):
			first = fmt.Sprintf("\n      %.400s", text)
			lines = append(lines, first)
		case isContinuation && first != "":
			lines[len(lines)-1] = fmt.Sprintf("%s ... %.400s", first, text)
		}
	}

	return strings.Join(lines[max(0, len(lines)-8):], "")
}

var message = regexp.MustCompile(`^ +\w+\.go:\d+: `)

// skipReason extracts the t.Skip message from a test's output. That output can also have lines that the child of a parallel test
// has printed, because Go attributes those to the last test that has spoken.
func skipReason(output []string) string {
	for _, line := range slices.Backward(output) {
		if place := message.FindString(line); place != "" {
			return strings.TrimSpace(line[len(place):])
		}
	}

	return "no reason given"
}

// short strips the module path from a package name.
func short(path string) string {
	_, rest, ok := strings.Cut(path, "/")
	if !ok {
		return path
	}
	return rest
}

// isExpectedSkip reports whether CI accepts a skip: the test belongs to a later tier, or its reason contains
// $COLLOID_EXPECTED_SKIP, which names a kernel feature that the CI machine is known to lack.
func isExpectedSkip(reason string) bool {
	if missing := os.Getenv("COLLOID_EXPECTED_SKIP"); missing != "" && strings.Contains(reason, missing) {
		return true
	}
	return strings.HasPrefix(reason, testenv.SkipPrefix)
}
