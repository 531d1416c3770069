package backup

import (
	"errors"
	"fmt"
	"slices"

	"colloid.net/ipc/api"
)

// After `colloid volumes promote`, an old owner that is cut off from the new one may still run, and reach the destination. Its data
// has lost, and must not become the newest backup.

var errSuperseded = errors.New("another host has taken the volume over with `colloid volumes promote`, and has backed it up since: " +
	"connect this host to that one, or turn it off")

// supersedes reports whether a backup has a later generation of a volume.
func (c catalog) supersedes(g api.Generation) bool {
	isLater := func(v api.BackupVolume) bool {
		return v.Generation.Volume == g.Volume && v.Generation.Promotions > g.Promotions
	}
	return c.newest(func(e *entry) bool { return slices.ContainsFunc(e.Volumes, isLater) }) != nil
}

// dropSuperseded counts a state as missing if an earlier backup has a later generation of its volume. That happens when both hosts make
// a backup at the same time. Restores and retention then pass it over, as they do with any incomplete project.
func (c catalog) dropSuperseded() {
	type volumeID struct{ cluster, volume string }
	promotions := map[volumeID]uint64{}

	for _, e := range slices.Backward(c) {
		var current []api.BackupVolume
		for _, v := range e.Volumes {
			id := volumeID{e.Cluster, v.Generation.Volume}
			if v.Generation.Promotions < promotions[id] {
				e.Missing = append(e.Missing, v.Name)
				e.isSuperseded = true
				continue
			}

			promotions[id] = v.Generation.Promotions
			current = append(current, v)
		}
		e.Volumes = current
	}
}

// refuseSuperseded fails the captures of the volumes whose later generation is in the repository. If no volume is left, the whole
// backup fails, because its definitions would pass for the newest.
func (j *job) refuseSuperseded(captures []*capture) (err error) {
	for _, c := range captures {
		if c.err == nil && j.catalog.supersedes(c.Generation) {
			c.err = errSuperseded
			j.isSuperseded = true
			err = fmt.Errorf("%s: %w", c.Name, c.err)
		}
	}

	if slices.ContainsFunc(captures, func(c *capture) bool { return c.err == nil }) {
		return nil
	}
	return err
}
