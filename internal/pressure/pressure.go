// Package pressure reads Linux's pressure stall information, which Documentation/accounting/psi.rst describes.
package pressure

import (
	"fmt"
	"os"
)

// These files describe the whole machine. Each cgroup has files with the same format.
const (
	CPU    = "/proc/pressure/cpu"
	Memory = "/proc/pressure/memory"
)

// Stall is the percentage of recent time in which at least one process was waiting for a resource.
type Stall struct{ TenSeconds, Minute float64 }

// Read returns the averages in a file, or zeros if the kernel does not provide it.
func Read(path string) (s Stall) {
	text, _ := os.ReadFile(path)
	_, _ = fmt.Sscanf(string(text), "some avg10=%f avg60=%f", &s.TenSeconds, &s.Minute)
	return s
}

// IsSevere reports whether processes are waiting nearly all the time, or were for most of the last minute.
func (s Stall) IsSevere() bool { return s.TenSeconds >= 90 || s.Minute >= 70 }
