package workloads

import (
	"cmp"
	"context"
	"fmt"
	"maps"
	"slices"
	"strconv"
	"strings"

	"colloid.net/cli/client"
	"colloid.net/cli/exit"
	"colloid.net/cli/output"
	"colloid.net/cli/volumes"
	"colloid.net/internal/cmdline"
	"colloid.net/internal/workload"
	"colloid.net/ipc/api"
)

// checkHosts reports at once everything that the workloads still need from the hosts: their policy, and the data to import.
func (f ApplyFlags) checkHosts(ctx context.Context, s *client.Session, steps []Step, filler *volumes.Filler) error {
	if err := checkHostNames(s, steps); err != nil {
		return err
	}

	isBlocked := ReviewPolicy(ctx, s, steps)
	if f.DryRun {
		return nil
	}

	problems := slices.Concat(checkImportsAreIdle(steps, filler), filler.CheckImports(ctx, s))
	if len(problems) > 0 {
		return Rejected(output.Group(problems...)...)
	}

	// Otherwise the workloads are written, and start as soon as the policy allows them.
	wouldWait := f.Wait.Enabled || slices.ContainsFunc(filler.Pending, func(fill *volumes.Fill) bool { return fill.IsNew && fill.IsAwaited })
	if isBlocked && wouldWait {
		return exit.Errorf(exit.Failed, "nothing was written, because no host would run the workloads\n"+
			"  Change host policy, and apply again.")
	}
	return nil
}

// checkHostNames requires the host of each new or changed workload's paths to be exactly one member.
func checkHostNames(s *client.Session, steps []Step) error {
	hosts := map[string]string{}
	for _, st := range steps {
		for _, m := range st.Spec.HostMounts {
			if m.Host != "" && st.ApplyResult != Unchanged {
				hosts[m.Host] = m.Path
			}
		}
	}
	if len(hosts) == 0 {
		return nil
	}

	status, err := s.Status(false)
	if err != nil {
		return err
	}

	counts := map[string]int{}
	for _, cell := range status.Cells {
		if cell.State != api.MemberGone {
			counts[cell.Hostname]++
		}
	}

	for _, host := range slices.Sorted(maps.Keys(hosts)) {
		if counts[host] != 1 {
			return Rejected(fmt.Sprintf("cannot find %s, because %d hosts are named %s; the hosts' names are %s",
				hosts[host], counts[host], host, strings.Join(slices.Sorted(maps.Keys(counts)), ", ")))
		}
	}
	return nil
}

// noteHostCells records which installation of its host has each path. A reinstalled host has the same name and no memory of
// the path, and would create an empty directory in place of the data.
func noteHostCells(s *client.Session, all []Desired) error {
	lacksCell := func(m workload.HostMount) bool { return m.Host != "" && m.Cell == 0 }
	if !slices.ContainsFunc(all, func(d Desired) bool { return slices.ContainsFunc(d.Spec.HostMounts, lacksCell) }) {
		return nil
	}

	status, err := s.Status(false)
	if err != nil {
		return err
	}
	stored, err := storedHostMounts(s)
	if err != nil {
		return err
	}

	for i := range all {
		d := &all[i]
		for n, m := range d.Spec.HostMounts {
			if lacksCell(m) {
				d.Spec.HostMounts[n].Cell = cellOfPath(m, cmp.Or(d.Replaces, d.Key), stored, status)
			}
		}

		d.Encoded, err = workload.Encode(d.Spec)
		if err != nil {
			return Rejected(client.NameOf(d.Key) + ": " + err.Error())
		}
	}
	return nil
}

// storedHostMounts returns the host mounts of the cluster's workloads, by key.
func storedHostMounts(s *client.Session) (map[string][]workload.HostMount, error) {
	all, err := s.Workloads()
	if err != nil {
		return nil, err
	}

	mounts := map[string][]workload.HostMount{}
	for _, stored := range all {
		for _, v := range client.LiveValues(stored) {
			if spec, err := workload.Decode(v.Value); err == nil {
				mounts[stored.Key] = append(mounts[stored.Key], spec.HostMounts...)
			}
		}
	}
	return mounts, nil
}

// cellOfPath returns the value of HostMount.Cell for a mount of the workload with this key.
func cellOfPath(m workload.HostMount, key string, stored map[string][]workload.HostMount, status *api.Status) uint64 {
	for _, old := range stored[key] {
		if old.Host == m.Host && old.Path == m.Path {
			return old.Cell
		}
	}

	// A new service or a one-off job must not create the directory for which another workload waits.
	for _, other := range slices.Sorted(maps.Keys(stored)) {
		for _, old := range stored[other] {
			if old.Host == m.Host && workload.IsWithin(m.Path, old.Path) {
				return old.Cell
			}
		}
	}

	for _, cell := range status.Cells {
		if cell.State != api.MemberGone && cell.Hostname == m.Host {
			return cellNumber(cell.ID)
		}
	}
	return 0
}

// cellNumber parses the ID of a cell. It returns 0 for an invalid ID.
func cellNumber(id string) uint64 {
	number, _ := strconv.ParseUint(id, 16, 64)
	return number
}

// checkImportsAreIdle refuses to import a path to which a workload still writes, because its later writes would be lost.
func checkImportsAreIdle(steps []Step, filler *volumes.Filler) (problems []string) {
	for _, st := range steps {
		for _, value := range client.LiveValues(cmp.Or(st.replaced, st.held)) {
			old, err := workload.Decode(value.Value)
			if err != nil || old.Replicas == 0 {
				continue
			}

			for _, path := range old.Unreplicated() {
				imports := func(fill *volumes.Fill) bool {
					return fill.IsOnHost && fill.IsNew && workload.IsWithin(path, fill.Directory)
				}
				if slices.ContainsFunc(filler.Pending, imports) {
					problems = append(problems, fmt.Sprintf("%s still writes to %s\n  Run `%s` first.",
						client.NameOf(st.Key), path, cmdline.Format("colloid stop %s --wait", client.NameOf(st.Key))))
				}
			}
		}
	}
	return problems
}

// checkHostMounts refuses to show a service the same path on another host, where it would not find its data.
func checkHostMounts(old, spec *workload.Spec) error {
	for _, before := range old.HostMounts {
		for _, m := range spec.HostMounts {
			changesHost := before.Host != "" && m.Host != "" && m.Host != before.Host
			if m.Target == before.Target && !before.ReadOnly && changesHost {
				return fmt.Errorf("its data in %s would stay behind on %s\n  Stop it, copy the files to %s, and then use --force.",
					before.Path, before.Host, m.Host)
			}
		}
	}
	return nil
}

// importsPaths reports whether a volume of the workload stands for a path of a host.
func (d Desired) importsPaths() bool {
	return slices.ContainsFunc(d.fills, func(fill *volumes.Fill) bool { return fill.IsOnHost })
}
