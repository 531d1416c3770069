package e2e

import (
	"context"
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"colloid.net/internal/testenv"
)

// Covers: F147.
func TestEndlessOutputIsBounded(t *testing.T) {
	testenv.Full(t)
	t.Parallel()
	f := start(t, 1)
	cell := f.Cells[0]
	f.run(cell, 0, "apply", "-f", f.file(fmt.Sprintf("spread yes {\n process %s\n args yes\n}\n", f.Program("misbehave"))))
	var text string

	f.wait("a part to be dropped", func(ctx context.Context) (err error) {
		text, err = cell.Command(ctx, "logs", "yes", "--tail", "2000")
		if err == nil && !strings.Contains(text, "dropped") {
			err = fmt.Errorf("%d bytes of output", len(text))
		}
		return err
	})

	logs, err := filepath.Glob(filepath.Join(cell.Directory, "runnerd", "instances", "*", "log*"))
	if err != nil || len(logs) == 0 {
		t.Fatal(logs, err)
	}

	size := int64(0)
	for _, path := range logs {
		if info, err := os.Stat(path); err == nil {
			size += info.Size()
		}
	}

	if len(logs) > 4 || size > 21<<20 { // two log files, each with a timestamp file
		t.Errorf("%d bytes in %v", size, logs)
	}

	f.run(cell, 0, "apply", "-f", f.config(1, "")) // other workloads still start and serve
	f.answers(cell, 1)
}
