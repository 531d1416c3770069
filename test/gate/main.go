// Command gate runs the tests that a change must pass: those of `make test`, the package tests that it leaves to the full
// tier, and the end-to-end tests that call testenv.Gate. Run it through `make gate`; docs/testing.md has the rules.
package main

import (
	"errors"
	"flag"
	"fmt"
	"io"
	"os"
	"os/exec"
	"path/filepath"
	"time"

	"colloid.net/test/testreport/report"
)

func main() {
	var tools toolchain
	flag.StringVar(&tools.goCommand, "go", "go", "`path` of the go command")
	flag.StringVar(&tools.records, "records", "bin", "`directory` for the output and duration of every test")
	flag.Parse()

	g := gate{runner: tools, out: os.Stdout}
	err := g.run()
	if err != nil {
		fmt.Printf("FAIL  gate: %v\n", err)
	}

	fmt.Printf("gate: %d passed, %d failed\n", g.passed, len(g.failed))
	if err != nil {
		os.Exit(1)
	}
}

// toolchain runs tests with make and go.
type toolchain struct {
	goCommand string
	records   string
}

func (t toolchain) makeTest() (report.Result, error) {
	defer announce("make test")()

	path := filepath.Join(t.records, "test.json")
	command := exec.Command("make", "--no-print-directory", "test", "TEST_RECORD="+path)
	command.Stdout = os.Stdout
	command.Stderr = os.Stderr

	// The record of an earlier run must not stand in for one that never began.
	if err := os.Remove(path); err != nil && !errors.Is(err, os.ErrNotExist) {
		return report.Result{}, err
	}
	failure := command.Run()

	record, err := os.Open(path)
	if err != nil {
		return report.Result{}, errors.Join(failure, err)
	}
	defer record.Close()

	result, err := report.Summarize(record, io.Discard, isCI())
	return result, errors.Join(err, unexplained(failure, result))
}

func (t toolchain) goTest(name, tier string, arguments ...string) (report.Result, error) {
	defer announce(name)()

	record, err := os.Create(filepath.Join(t.records, name+".json"))
	if err != nil {
		return report.Result{}, err
	}
	defer record.Close()

	command := exec.Command(t.goCommand, "test", "-json", "-vet=off", "-timeout=40m")
	command.Args = append(command.Args, arguments...)
	command.Env = append(os.Environ(), "COLLOID_TIER="+tier, "COLLOID_SAMPLE=1")
	command.Stderr = os.Stderr

	events, err := command.StdoutPipe()
	if err != nil {
		return report.Result{}, err
	}
	if err := command.Start(); err != nil {
		return report.Result{}, err
	}

	result, err := report.Summarize(io.TeeReader(events, record), os.Stdout, isCI())
	events.Close() // or else go test could block on output that is no longer read
	failure := command.Wait()

	return result, errors.Join(err, unexplained(failure, result))
}

// unexplained returns the failure of a command, unless its result accounts for it.
func unexplained(failure error, result report.Result) error {
	if result.OK() {
		return failure
	}
	return nil
}

// announce prints the name of a step, and returns a function that prints its duration.
func announce(step string) (done func()) {
	fmt.Printf("\n== %s\n", step)
	start := time.Now()
	return func() { fmt.Printf("== %s took %v\n", step, time.Since(start).Round(time.Second)) }
}

func isCI() bool { return os.Getenv("CI") != "" }
