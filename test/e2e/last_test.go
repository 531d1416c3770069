package e2e

import (
	"strings"
	"testing"

	"colloid.net/internal/testenv"
	"colloid.net/test/cluster"
)

// At least one of them must warn that the configuration will be lost.
func TestTheLastTwoThatLeaveTogetherWarn(t *testing.T) {
	testenv.Full(t)
	t.Parallel()
	f := start(t, 2)
	f.run(f.Cells[0], 0, "apply", "-f", f.config(1, ""))
	f.answers(f.Cells[0], 1)

	results := make(chan cluster.Result, 2)
	for _, cell := range f.Cells {
		go func() {
			result, err := cell.Run(t.Context(), "cells", "leave", "--drain", "5s")
			if err != nil {
				t.Error(err)
			}
			results <- result
		}()
	}

	warned := 0
	for range f.Cells {
		result := <-results
		if result.Exit != 0 {
			t.Errorf("exit %d: %s", result.Exit, result.Errors)
		}
		warned += strings.Count(result.Errors, "the configuration of 1 workload will be lost")
		t.Log(strings.TrimSpace(result.Errors))
	}

	if warned == 0 {
		t.Error("neither cell warned that the configuration will be lost")
	}
}
