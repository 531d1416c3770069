package compose

import (
	"fmt"
	"os"
	"path/filepath"
	"runtime"
	"strings"
	"testing"

	"colloid.net/cli/filetree"
)

// Allocated bytes stand in for time, because they do not depend on the machine's load.
func TestWorkGrowsNoFasterThanTheServices(t *testing.T) {
	const service = `  s%[1]d:
    image: app
    depends_on: [s0]
    volumes: ["./data/%[1]d:/data", "./conf:/conf:ro", "v%[1]d:/named", "/anonymous"]
`
	allocated := func(count int) float64 {
		var services, volumes strings.Builder
		for i := 1; i <= count; i++ {
			fmt.Fprintf(&services, service, i)
			fmt.Fprintf(&volumes, "  v%d: {}\n", i)
		}

		directory := t.TempDir()
		file := filepath.Join(directory, "compose.yaml")
		os.Mkdir(filepath.Join(directory, "conf"), 0o755)
		os.WriteFile(file, fmt.Appendf(nil, "name: shop\nservices:\n  s0: {image: db}\n%svolumes:\n%s", &services, &volumes), 0o644)
		p, err := Open(Options{Files: []string{file}, Sources: &filetree.Project{Root: "/"}})
		if err != nil {
			t.Fatal(err)
		}

		var before, after runtime.MemStats
		runtime.ReadMemStats(&before)
		p.Webroots(func(string, string) bool { return false })
		p.Volumes()
		blocks, _, err := p.Convert(nil)
		if err != nil || len(blocks) != count+1 {
			t.Fatalf("%d services became %d workloads: %v", count+1, len(blocks), err)
		}
		p.LinkedData()
		for _, block := range blocks {
			p.Defines(block.Name)
			p.BuildsImage(block.Name)
			p.Depth(p.ServiceOf(block.Name))
			p.PartialService(block.Name)
		}
		runtime.ReadMemStats(&after)
		return float64(after.TotalAlloc - before.TotalAlloc)
	}

	allocated(1) // fills the caches of libraries
	if growth := allocated(100) / allocated(20); growth > 5.5 {
		t.Errorf("five times the services take %.1f times the work", growth)
	}
}
