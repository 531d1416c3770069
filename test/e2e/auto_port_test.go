package e2e

import (
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"testing"
	"time"

	"colloid.net/internal/testenv"
)

func TestProcessWithAnAutoPortIsUpdatedWithoutRefusals(t *testing.T) {
	testenv.Full(t)
	t.Parallel()
	f := start(t, 2)
	path := filepath.Join(t.TempDir(), "hello.colloid")

	apply := func(port string, revision int) {
		const text = "spread hello {\n process %s\n replicas 2\n port %s\n health http %d /healthz interval=200ms\n env REVISION=%d\n}\n"
		f.check(os.WriteFile(path, fmt.Appendf(nil, text, f.Program("hello"), port, f.port, revision), 0o600))
		f.run(f.Cells[0], 0, "apply", "-f", path, "--wait")
	}

	// The first update takes the port over from a process that has bound it.
	auto := fmt.Sprintf("%d:auto", f.port)
	apply(fmt.Sprint(f.port), 0)
	apply(auto, 0)
	before := f.answers(f.Cells[0], 2)

	// A client with one address cannot hide a refusal by trying another cell.
	load := f.StartLoad(t.Context(), time.Millisecond, func() []string { return []string{f.url(f.Cells[1])} })
	for revision := 1; revision <= 3; revision++ {
		apply(auto, revision)
	}

	result := load.Stop()
	t.Logf("%+v", result)
	if result.Requests == 0 || result.Errors > 0 {
		t.Errorf("want every request answered, got %+v", result)
	}

	after := f.answers(f.Cells[0], 2)
	if slices.Contains(before, after[0]) || slices.Contains(before, after[1]) {
		t.Errorf("the processes were not replaced: %q, then %q", before, after)
	}

	apply(fmt.Sprint(f.port), 4)
	f.answers(f.Cells[0], 2)
}
