package workloads

import (
	"fmt"
	"slices"
	"strings"

	"colloid.net/cli/client"
	"colloid.net/internal/workload"
	"colloid.net/ipc/api"
)

// chooseBackings decides which volumes without host= are host directories, and records that in the specs. The choice
// is made once, so that a later change of host policy never separates a workload from its data. stored holds the
// cluster's workloads by key.
func chooseBackings(agreed client.Agreed, stored map[string]*workload.Spec, all []Desired) error {
	status := agreed.Status()
	for i := range all {
		d := &all[i]
		for n := range d.Spec.Volumes {
			v := &d.Spec.Volumes[n]
			if v.Backing == workload.BackingUnset {
				isHost, err := isHostDirectory(status, stored, d, v.Name)
				if err != nil {
					return Rejected(fmt.Sprintf("%s: %s: %v", d.Place, client.NameOf(d.Key), err))
				}
				if isHost {
					v.Backing = workload.BackingHost
				}
			}

			if v.Backing == workload.BackingHost {
				d.addNote("%s: volume %s is a host directory (offered by %s); it is neither replicated nor backed up",
					client.NameOf(d.Key), v.Name, strings.Join(orNoCell(cellsOffering(status, v.Name)), ", "))
			}
		}

		var err error
		d.Encoded, err = workload.Encode(d.Spec)
		if err != nil {
			return Rejected(fmt.Sprintf("%s: %s: %v", d.Place, client.NameOf(d.Key), err))
		}
	}

	return nil
}

func isHostDirectory(status *api.Status, stored map[string]*workload.Spec, d *Desired, name string) (bool, error) {
	if d.Spec.Runtime != workload.RuntimeOCI || d.Spec.Replication == workload.ReplicationSync {
		return false, nil
	}

	mounted := false
	for key, other := range stored {
		if other.GroupName(key) != d.Spec.GroupName(d.Key) {
			continue
		}
		if slices.Contains(other.HostDirectories(), name) {
			return true, nil
		}
		mounted = mounted || slices.ContainsFunc(other.Volumes, func(v workload.Volume) bool { return v.Name == name })
	}

	if mounted {
		return false, nil
	}

	offered := len(cellsOffering(status, name)) > 0
	for _, v := range status.Volumes {
		if v.Name != d.Spec.VolumeGroup(d.Key, 0) {
			continue
		}

		// The group may hold data of a volume that no workload mounts now, and status does not list those.
		hasReplicatedData := slices.ContainsFunc(v.Replicas, func(r api.VolumeReplica) bool { return r.HasData })
		if v.Tied && offered && !hasReplicatedData {
			return true, nil
		}
		if v.Tied {
			return false, fmt.Errorf("volume group %s has had host directories: say whether %s is one, with host=true "+
				"or host=false", v.Name, name)
		}
		if offered {
			d.addNote("%s: volume %s is replicated like the rest of %s; for the host directory, add host=true",
				client.NameOf(d.Key), name, v.Name)
		}

		return false, nil
	}

	return offered, nil
}

// cellsOffering returns the names of the cells that have a host directory for a volume, even if they are down.
func cellsOffering(status *api.Status, name string) (cells []string) {
	for _, cell := range status.Cells {
		if cell.State != api.MemberGone && slices.Contains(cell.HostDirectories, name) {
			cells = append(cells, client.HostOf(status, cell.ID))
		}
	}
	return cells
}

func orNoCell(cells []string) []string {
	if len(cells) == 0 {
		return []string{"no host yet"}
	}
	return cells
}
