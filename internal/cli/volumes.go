package cli

import (
	"fmt"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/spf13/cobra"

	"colloid.net/ipc/api"
)

func volumesCommand(a *app) *cobra.Command {
	var format outputFormat
	command := &cobra.Command{
		Use:   "volumes",
		Short: "List volumes and their replicas",
		Long: `Each row covers the volumes of one replica of a workload, or of a group of workloads. COMMITTED is the age of the
newest snapshot that two cells hold; a failover would lose any later writes. A volume that does not change gets no
new snapshots.`,
		Example: "  colloid volumes\n  colloid volumes -o json",
		Args:    cobra.NoArgs,
		RunE: func(*cobra.Command, []string) error {
			return a.with(func(s *session) error {
				status, err := s.status(false)
				if err != nil {
					return err
				}
				if format == formatJSON {
					return a.printJSON(append([]api.VolumeStatus{}, status.Volumes...))
				}
				return printVolumes(a, status)
			})
		},
	}
	format.register(command)
	return command
}

func printVolumes(a *app, status *api.Status) error {
	t := newTable(a.Output, "VOLUME", "STATE", "OWNER", "SIZE", "FAILOVER", "COMMITTED", "REPLICAS")
	for _, v := range status.Volumes {
		var replicas []string
		for _, r := range v.Replicas {
			if name := cellName(status, r.Cell); r.Member && r.Reachable {
				replicas = append(replicas, name)
			} else if r.Member {
				replicas = append(replicas, name+" (down)")
			}
		}
		age := "never"
		if !v.Committed.Time.IsZero() {
			age = duration(max(0, int64(time.Since(v.Committed.Time).Seconds()))) + " ago"
		}
		t.row(v.Name, v.State, orDash(cellName(status, v.Owner)), volumeSize(v.Bytes), orDash(v.Failover), age,
			orDash(strings.Join(replicas, ", ")))
	}
	if err := t.flush(); err != nil {
		return err
	}
	for _, alarm := range status.Alarms {
		if strings.HasPrefix(alarm.Text, "volume ") {
			if a.talk("%s: %s", alarm.Severity, withHostNames(status, alarm.Text)); alarm.Hint != "" {
				a.talk("  %s", alarmHint(alarm))
			}
		}
	}
	return nil
}

func volumeSize(bytes uint64) string {
	if bytes < 1024 {
		return strconv.FormatUint(bytes, 10) + "B"
	}
	size, unit := float64(bytes)/1024, 0
	for ; size >= 1024; size /= 1024 {
		unit++
	}
	return fmt.Sprintf("%.1f%ciB", size, "KMGTPE"[unit])
}

func volumeNames(status *api.Status) (names []string) {
	for _, v := range status.Volumes {
		names = append(names, v.Name)
	}
	return names
}

// findVolume accepts a name from "colloid volumes", or a group or workload that has only one.
func findVolume(status *api.Status, name string) (api.VolumeStatus, error) {
	var matches []api.VolumeStatus
	for _, v := range status.Volumes {
		if v.Name == strings.Replace(name, "/", "-", 1) {
			return v, nil
		}
		if strings.TrimRight(v.Name, "0123456789") == name+"-" ||
			slices.ContainsFunc(v.Workloads, func(key string) bool { return key == name || strings.HasSuffix(key, "."+name) }) {
			matches = append(matches, v)
		}
	}
	switch len(matches) {
	case 0:
		return api.VolumeStatus{}, fail(ExitError, "volume %s: not found: see colloid volumes", name)
	case 1:
		return matches[0], nil
	}
	return api.VolumeStatus{}, fail(ExitUsage, "%s has %d volumes: name one, such as %s", name, len(matches), matches[0].Name)
}

// volumesOn lists the volumes that are not yet safe from the loss of a cell that is being drained.
func volumesOn(status *api.Status, id string) (left []string) {
	for _, v := range status.Volumes {
		holder := slices.ContainsFunc(v.Replicas, func(r api.VolumeReplica) bool { return r.Cell == id && r.Member })
		if v.Owner == id || holder && (v.State == "starting" || v.Committed.Epoch < v.Epoch) {
			left = append(left, fmt.Sprintf("volume %s (%s)", v.Name, v.State))
		}
	}
	return left
}

// noteKeptVolumes tells the operator that deleting a workload has kept its volumes. status may be nil.
func noteKeptVolumes(a *app, status *api.Status, key string) {
	if status == nil {
		return
	}
	for _, v := range status.Volumes {
		if v.Owner != "" && slices.Contains(v.Workloads, key) {
			a.talk("colloid: volume %s is kept; delete its data with `colloid volume rm %[1]s`", v.Name)
		}
	}
}
