package runnerd

import (
	"cmp"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strings"

	"golang.org/x/sys/unix"

	"colloid.net/internal/resident"
	"colloid.net/internal/version"
	"colloid.net/ipc/api"
)

// outdatedWatch follows the processes that another version has started. runnerd reports them for all daemons, because only
// it can inspect them all.
type outdatedWatch struct {
	hasSearched bool
	processes   []resident.Process
}

// refresh reports whether the processes have changed. One search is enough, because an upgrade restarts runnerd after
// the other daemons that start such processes.
func (w *outdatedWatch) refresh() bool {
	before := len(w.processes)
	if !w.hasSearched {
		self, _ := os.Executable() // without it, nothing is found
		w.processes, w.hasSearched = resident.Find(filepath.Dir(self)), true
	}

	w.processes = slices.DeleteFunc(w.processes, func(p resident.Process) bool {
		return p.Version == version.String() || unix.Kill(p.PID, 0) == unix.ESRCH
	})
	return len(w.processes) != before
}

// outdatedAlarms returns one alarm for each kind of outdated process.
func (s *Supervisor) outdatedAlarms() (alarms []api.Alarm) {
	var services, groups []string
	versions := map[resident.Kind][]string{}
	for _, p := range s.outdated.processes {
		versions[p.Kind] = append(versions[p.Kind], cmp.Or(p.Version, "an earlier version"))
		if p.Kind == resident.Holder {
			groups = append(groups, p.Group())
		}

		for _, i := range s.instances {
			if i.shim.PID == p.PID {
				_, name, _ := strings.Cut(i.key, ".")
				services = append(services, name)
			}
		}
	}

	if len(services) > 0 {
		alarms = append(alarms, api.AlarmProcessOutdated.New(api.Info,
			fmt.Sprintf("shims still run %s: %s", distinct(versions[resident.Shim]), distinct(services)),
			"To replace a service's shim, restart the service with `colloid restart`.").ForItem("shims"))
	}
	if len(groups) > 0 {
		alarms = append(alarms, api.AlarmProcessOutdated.New(api.Info,
			fmt.Sprintf("holders of volumes still run %s: %s", distinct(versions[resident.Holder]), distinct(groups)),
			"To replace them, reboot the host, for example with `colloid cells reboot`.").ForItem("holders"))
	}
	if len(versions[resident.WireGuard]) > 0 {
		alarms = append(alarms, api.AlarmProcessOutdated.New(api.Info,
			fmt.Sprintf("the WireGuard process still runs %s", distinct(versions[resident.WireGuard])),
			"To replace it, reboot the host, for example with `colloid cells reboot`.").ForItem("wireguard"))
	}
	return alarms
}

// distinct lists words in order, each once.
func distinct(words []string) string {
	return strings.Join(slices.Compact(slices.Sorted(slices.Values(words))), ", ")
}
