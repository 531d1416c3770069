package restore

import (
	"fmt"
	"strings"

	"colloid.net/cli/client"
	"colloid.net/cli/exit"
	"colloid.net/cli/plan"
	"colloid.net/ipc/api"
)

// checkSpace refuses a copy that would leave the hosts' other volumes no space to grow, unless force is set. sizes has the
// bytes to copy from each original volume.
func checkSpace(a *client.App, status *api.Status, sizes map[string]uint64, force bool) error {
	problem, fitsElsewhere := findShortage(status, sizes)
	switch {
	case problem == "":
		return nil
	case fitsElsewhere || force:
		a.Talk("warning: %s", problem)
		return nil
	}

	err := exit.Errorf(exit.Failed, "nothing was written, because %s", problem)
	return exit.WithLine(err, "  Free some space; `colloid volumes df` shows what uses it. Or add --force, "+
		"which risks filling the original project's disks.")
}

// checkNewVolumes refuses to stop a project for a restore whose new volumes fit on no host.
func (r *Restore) checkNewVolumes() error {
	for _, v := range r.plan.Volumes {
		if !v.IsNew || len(r.plan.Previous) == 0 {
			continue
		}

		if problem, fits := findShortage(r.history.Status, map[string]uint64{v.Name: r.state.Volumes[v.Name].Bytes}); !fits {
			return exit.Errorf(exit.Failed, "cannot create volume %s, because %s\n"+
				"  Free some space; `colloid volumes df` shows what uses it.", v.Name, problem)
		}
	}
	return nil
}

// findShortage describes the hosts that lack the space for new volumes, or returns "". fitsElsewhere reports whether the other hosts
// are enough for as many replicas as the originals have.
func findShortage(status *api.Status, sizes map[string]uint64) (problem string, fitsElsewhere bool) {
	const (
		overheadMiB  = 96 // the log and the journal of a synchronous volume
		marginMinMiB = 256
	)

	var neededMiB uint64
	replicas := 1
	for name, bytes := range sizes {
		neededMiB += bytes>>20 + overheadMiB
		original := plan.FindVolume(status, name)
		if original == nil {
			continue
		}

		replicas = max(replicas, original.Factor)
		if original.Replication != api.ReplicationSync {
			neededMiB += bytes >> 20 // the owner of a snapshot volume stores both the files and their snapshot
		}
	}
	neededMiB += max(neededMiB/8, marginMinMiB)

	var short []string
	var roomy int
	for _, cell := range status.Cells {
		switch {
		case !cell.InPlacement || cell.VolumeSpaceMiB == nil:
		case uint64(*cell.VolumeSpaceMiB) >= neededMiB:
			roomy++
		default:
			short = append(short, fmt.Sprintf("%s has %d MiB", client.CellName(status, cell.ID), *cell.VolumeSpaceMiB))
		}
	}

	if len(short) == 0 {
		return "", true
	}

	problem = fmt.Sprintf("the new volumes need about %d MiB of free space on each of their hosts, including a margin "+
		"for other volumes, but %s", neededMiB, strings.Join(short, ", "))
	return problem, roomy >= replicas
}
