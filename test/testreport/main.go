// Command testreport summarizes `go test -json` from standard input. It exits with status 1 if a test or build failed or no
// test ran.
package main

import (
	"fmt"
	"os"

	"colloid.net/test/testreport/report"
)

func main() {
	result, err := report.Summarize(os.Stdin, os.Stdout, os.Getenv("CI") != "")
	if err != nil {
		fmt.Fprintf(os.Stderr, "testreport: %v\n", err)
		os.Exit(1)
	}
	if !result.OK() {
		os.Exit(1)
	}
}
