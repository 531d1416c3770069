package cluster

import (
	"fmt"
	"io"
	"strings"

	"colloid.net/cli/output"
	"colloid.net/ipc/api"
)

// printUpdates lists the projects that a host updates every night.
func printUpdates(w io.Writer, status *api.Status) {
	var projects []string
	for _, note := range status.Updates {
		if note.IsNightly {
			projects = append(projects, fmt.Sprintf("%s (last run %s)", output.Printable(note.Project), note.Checked.Local().Format("2006-01-02 15:04")))
		}
	}

	if len(projects) > 0 {
		fmt.Fprintf(w, "Nightly updates: %s\n\n", strings.Join(projects, ", "))
	}
}
