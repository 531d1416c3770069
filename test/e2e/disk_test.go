package e2e

import (
	"context"
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"colloid.net/internal/testenv"
)

// Covers: F147.
func TestEndlessOutputIsBounded(t *testing.T) {
	testenv.Full(t)
	t.Parallel()
	f := start(t, 1)
	cell := f.Cells[0]
	began := time.Now()
	f.run(cell, 0, "apply", "-f", f.file(fmt.Sprintf("spread yes {\n process %s\n args yes\n}\n", f.Program("misbehave"))))
	var text string

	f.wait("a part to be dropped", func(ctx context.Context) (err error) {
		text, err = cell.Command(ctx, "logs", "yes", "--tail", "2000")
		if err == nil && !strings.Contains(text, "dropped") {
			err = fmt.Errorf("%d bytes of output", len(text))
		}
		return err
	})

	instance := filepath.Join(cell.Directory, "runnerd", "instances", "*")
	recent, _ := filepath.Glob(filepath.Join(instance, "log*")) // the patterns are valid
	earlier, _ := filepath.Glob(filepath.Join(instance, "log.parts", "*"))
	logs := append(recent, earlier...)

	size := int64(0)
	for _, path := range logs {
		if info, err := os.Stat(path); err == nil {
			size += info.Size()
		}
	}

	// These are the default limits, and some room for timestamps and for a file that was counted under two names.
	const burst, rate, room = 32 << 20, 256 << 10, 12 << 20
	if limit := burst + int64(time.Since(began).Seconds()*rate) + room; size == 0 || size > limit {
		t.Errorf("%d bytes in %v, want at most %d", size, logs, limit)
	}

	f.run(cell, 0, "apply", "-f", f.config(1, "")) // other workloads still start and serve
	f.answers(cell, 1)
}
