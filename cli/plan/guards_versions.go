package plan

import (
	"slices"
	"strings"

	"colloid.net/internal/version"
	"colloid.net/internal/workload"
	"colloid.net/ipc/api"
)

// versions returns the versions of Colloid that the hosts run, sorted.
func (v *View) versions() (all []string) {
	for _, cell := range v.Status.Cells {
		if cell.State != api.MemberGone && cell.Version != "" {
			all = append(all, cell.Version)
		}
	}

	slices.Sort(all)
	return slices.Compact(all)
}

// isUpgrading reports whether some host may have the previous format. A version does not show its format.
func (v *View) isUpgrading() bool { return len(v.versions()) > 1 }

// needsCurrentFormat reports whether a spec has a critical record that the previous format lacks.
func needsCurrentFormat(spec *workload.Spec) bool {
	encoded, err := workload.Encode(spec)
	return err == nil && !workload.ReadableBy(version.Format-1, encoded)
}

// checkHostsCanRead refuses a workload's first spec of the current format during an upgrade. An older host would neither run the
// service nor publish its ports. If all hosts are that old, they refuse the write themselves.
func checkHostsCanRead(j *judge, st *Step) []string {
	neededIt := func(old revision) bool { return needsCurrentFormat(old.Spec) }
	if !j.view.isUpgrading() || !needsCurrentFormat(st.Spec) || slices.ContainsFunc(st.previous, neededIt) {
		return nil
	}

	return fault("%s has a setting that is new in this version of Colloid, but the hosts run different versions (%s)\n"+
		"  Finish the upgrade with `colloid cells upgrade`.", st.Name(), strings.Join(j.view.versions(), ", "))
}
