package launcher

import (
	"fmt"
	"os"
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

// RestrictClients makes meshd restrict the users of the helpers that are its clients to their own commands.
func RestrictClients(meshd *Program) error {
	for position, h := range Helpers {
		if h.UIDFlag == "" {
			continue
		}
		id, err := serviceIdentity(h.User, 1+position)
		if err != nil {
			return err
		}
		meshd.Arguments = append(meshd.Arguments, h.UIDFlag, fmt.Sprint(id.User))
	}

	return nil
}
