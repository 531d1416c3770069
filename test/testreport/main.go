// Command testreport summarizes `go test -json` from standard input: one line per package, the full output of failures,
// and the number of skips for each reason. It exits with status 1 if a test or build failed or no test ran.
package main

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

	"colloid.net/internal/testenv"
)

func main() {
	passed, err := report(os.Stdin, os.Stdout, os.Getenv("CI") != "")
	if err != nil {
		fmt.Fprintf(os.Stderr, "testreport: %v\n", err)
		os.Exit(1)
	}
	if !passed {
		os.Exit(1)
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
}

// lineSizeMax bounds one line; a test may print long ones.
const lineSizeMax = 16 << 20

// reporter collects the events of a run.
type reporter struct {
	out       io.Writer
	output    map[string][]string // keyed by package and test name, or by package only
	strict    bool                // an unexpected skip is a failure
	skipped   map[string]int      // by reason
	failed    []string            // for the summary
	tests     int
	packages  int
	untested  int
	failures  int
	subfailed map[string]bool // tests with a failed subtest, whose own output is redundant
}

func report(in io.Reader, out io.Writer, strict bool) (passed bool, err error) {
	r := &reporter{out: out, strict: strict, output: map[string][]string{}, subfailed: map[string]bool{}, skipped: map[string]int{}}
	lines := bufio.NewScanner(in)
	lines.Buffer(make([]byte, 1<<16), lineSizeMax)
	for lines.Scan() {
		var e event
		if err := json.Unmarshal(lines.Bytes(), &e); err != nil {
			fmt.Fprintf(out, "%s\n", lines.Text()) // an error from the go command itself
			r.failures++
			continue
		}
		r.handle(e)
	}

	if err := lines.Err(); err != nil {
		return false, err
	}

	r.summary()
	return r.failures == 0 && r.packages > 0, nil
}

func (r *reporter) handle(e event) {
	key := e.Package + " " + e.Test
	switch e.Action {
	case "output":
		r.output[key] = append(r.output[key], e.Output)
	case "build-output":
		fmt.Fprint(r.out, e.Output)
	case "build-fail":
		r.failures++
	case "pass", "skip", "fail":
		if e.Test == "" {
			r.packageDone(e)
		} else {
			r.testDone(e, key)
		}
		delete(r.output, key)
	}
}

func (r *reporter) testDone(e event, key string) {
	r.tests++
	switch e.Action {
	case "skip":
		reason := skipReason(r.output[key])
		kind, _, _ := strings.Cut(reason, ": ") // the cause follows, and may differ between tests
		r.skipped[kind]++

		if r.strict && !isExpectedSkip(reason) {
			r.failures++
			fmt.Fprintf(r.out, "FAIL  %s %s: unexpected skip: %s\n", short(e.Package), e.Test, reason)
		}
	case "fail":
		if parent, _, ok := cutLast(e.Test, "/"); ok {
			r.subfailed[e.Package+" "+parent] = true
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
		r.failures++
		fmt.Fprintf(r.out, "FAIL  %s\n%s", short(e.Package), strings.Join(r.output[e.Package+" "], ""))
		return
	}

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

// skipReason extracts the t.Skip message from a test's output.
func skipReason(output []string) string {
	for _, line := range slices.Backward(output) {
		text := strings.TrimSpace(line)
		if text == "" || strings.HasPrefix(text, "---") || strings.HasPrefix(text, "===") {
			continue
		}

		if _, reason, ok := strings.Cut(text, ".go:"); ok {
			_, reason, ok = strings.Cut(reason, ": ")
			if ok {
				return reason
			}
		}

		return text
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

func cutLast(s, separator string) (before, after string, found bool) {
	i := strings.LastIndex(s, separator)
	if i < 0 {
		return s, "", false
	}
	return s[:i], s[i+len(separator):], true
}

// isExpectedSkip reports whether CI accepts a skip: the test belongs to a later tier, or its reason contains
// $COLLOID_EXPECTED_SKIP, which names a kernel feature that the CI machine is known to lack.
func isExpectedSkip(reason string) bool {
	if missing := os.Getenv("COLLOID_EXPECTED_SKIP"); missing != "" && strings.Contains(reason, missing) {
		return true
	}
	return strings.HasPrefix(reason, testenv.SkipPrefix)
}
