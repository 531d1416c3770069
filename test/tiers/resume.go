package main

import (
	"bytes"
	"crypto/sha256"
	"errors"
	"fmt"
	"io"
	"os"
	"os/exec"
	"slices"
	"strings"

	"colloid.net/test/tiers/report"
)

// resume runs the tests of a tier that have not yet passed on this commit. With uncommitted changes, it runs all.
func (t toolchain) resume(tier string) (report.Result, error) {
	t, err := t.narrow()
	if err != nil {
		return report.Result{}, err
	}

	name := tier
	if t.shard.count > 0 {
		name = fmt.Sprintf("%s-%dof%d", tier, t.shard.number, t.shard.count)
	}

	commit := cleanCommit()
	if commit == "" {
		return t.testAllAtOnce(name, tier, nil)
	}

	name += "-" + commit + "-" + settingsDigest(os.Environ())
	record, _ := os.ReadFile(t.recordPath(name)) // the first run has none
	simulated, _ := os.ReadFile(t.recordPath(name + simulatorSuffix))
	record = append(record, simulated...)

	earlier, err := report.Summarize(bytes.NewReader(record), io.Discard, isStrict())
	if err != nil {
		return report.Result{}, err
	}

	packages, tests := finished(earlier)
	if len(record) > 0 {
		fmt.Printf("Resuming after %d packages and %d end-to-end tests. To start again, delete %s.\n",
			len(packages), len(tests), t.recordPath(name+"*"))
	}

	t.appends = true
	t.packages = slices.DeleteFunc(t.packages, func(p string) bool { return slices.Contains(packages, p) })
	result, err := t.testAllAtOnce(name, tier, tests)

	for _, test := range earlier.Failed {
		switch {
		case earlier.Guards[test] != "":
			err = errors.Join(err, fmt.Errorf("%s guards %s, and has failed on this commit", test.Name, earlier.Guards[test]))
		case slices.Contains(earlier.Passed, test) || slices.Contains(result.Passed, test):
			fmt.Printf("FLAKY %s failed earlier on this commit: find the cause\n", test.Name)
		}
	}
	return result, err
}

// settingsDigest identifies the variables that select, shuffle or size tests. A pass with other settings proves nothing
// about a run.
func settingsDigest(environment []string) string {
	var settings []string
	for _, variable := range environment {
		if strings.HasPrefix(variable, "GOFLAGS=") || strings.HasPrefix(variable, "COLLOID_") {
			settings = append(settings, variable)
		}
	}

	slices.Sort(settings)
	return fmt.Sprintf("%.4x", sha256.Sum256([]byte(strings.Join(settings, "\n"))))
}

// finished returns the packages and the end-to-end tests that need not run again. A skipped test runs again, because the
// machine may now have what it lacked.
func finished(earlier report.Result) (packages, tests []string) {
	for _, p := range earlier.PassedPackages {
		hasSkips := slices.ContainsFunc(earlier.Skipped, func(t report.Test) bool { return t.Package == p })
		if p != endToEnd && !hasSkips {
			packages = append(packages, p)
		}
	}

	_, tests = split(earlier.Passed, func(t report.Test) bool { return t.Package == endToEnd && !slices.Contains(earlier.Skipped, t) })
	return packages, tests
}

// cleanCommit returns the commit that is checked out, or "" if there is none or the files differ from it.
func cleanCommit() string {
	changes, err := exec.Command("git", "status", "--porcelain").Output()
	if err != nil || len(changes) > 0 {
		return ""
	}

	commit, err := exec.Command("git", "rev-parse", "--short=12", "HEAD").Output()
	if err != nil {
		return ""
	}
	return strings.TrimSpace(string(commit))
}
