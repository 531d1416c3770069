package launcher

import (
	"fmt"
	"os"
	"slices"
)

// startOnDemand schedules the dormant children whose policy file has changed. A child that exits with status 0
// has found nothing to do in that file. Under systemd, a path unit has this role.
func (l *launcher) startOnDemand() {
	for _, c := range l.helpers {
		if c.state != dormant {
			continue
		}
		version := ""
		if info, err := os.Stat(c.program.Trigger); err == nil {
			version = fmt.Sprint(info.ModTime(), info.Size())
		} else if state, _ := os.ReadDir(ProgramDirectory(l.options.Directory, c.program.Name)); len(state) > 0 {
			version = "removed" // the last valid policy still applies
		}
		if version != c.trigger {
			c.trigger, c.state = version, waiting
		}
	}
}

// RestrictEdge makes meshd restrict edged's user to the ingress commands.
func RestrictEdge(meshd *Program) error {
	position := slices.IndexFunc(Helpers, func(h HelperSpec) bool { return h.Name == "edged" })
	id, err := serviceIdentity(Helpers[position].User, 1+position)
	meshd.Arguments = append(meshd.Arguments, "--edge-uid", fmt.Sprint(id.User))
	return err
}
