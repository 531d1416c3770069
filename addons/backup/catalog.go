package backup

import (
	"cmp"
	"encoding/json"
	"fmt"
	"slices"
	"strconv"
	"strings"
	"time"

	"colloid.net/ipc/api"
)

// A backup is a set of restic snapshots that have the same tag backup=ID: one for each volume, with the file NAME.tar,
// one for each pushed image, with the file image.SHA256,
// and one with the definitions. That one is written last, and its tags describe the backup. Without it, the others are
// the remains of an interrupted backup. The host name of all of them is hostPrefix and the ID of the cluster.
const (
	hostPrefix = "colloid-"

	tagBackup    = "backup="
	tagStarted   = "started=" // RFC 3339
	tagRequested = "requested"
	tagProject   = "project="
	tagVolume    = "volume=" // NAME:BYTES
	tagMissing   = "missing="
)

// snapshot is an element of the output of "restic snapshots --json".
type snapshot struct {
	ID       string    `json:"id"`
	Time     time.Time `json:"time"`
	Paths    []string  `json:"paths"`
	Hostname string    `json:"hostname"`
	Tags     []string  `json:"tags"`
}

// values returns the rest of each tag that has a prefix.
func (s snapshot) values(prefix string) (values []string) {
	for _, tag := range s.Tags {
		if value, found := strings.CutPrefix(tag, prefix); found {
			values = append(values, value)
		}
	}
	return values
}

// entry is a backup and the snapshots that hold it.
type entry struct {
	api.Backup
	snapshots   map[string]string // IDs by file name
	interrupted bool
}

func (e *entry) isComplete() bool { return !e.interrupted && len(e.Missing) == 0 }

// catalog lists the backups in a repository, newest first.
type catalog []*entry

func volumeFile(name string) string { return name + ".tar" }

// tagsOf returns the tags of the snapshot that completes a backup.
func tagsOf(b api.Backup) []string {
	tags := []string{tagStarted + b.Time.UTC().Format(time.RFC3339Nano)}
	if b.Requested {
		tags = append(tags, tagRequested)
	}

	for _, project := range b.Projects {
		tags = append(tags, tagProject+project)
	}

	for _, v := range b.Volumes {
		tags = append(tags, fmt.Sprintf("%s%s:%d", tagVolume, v.Name, v.Bytes))
	}

	for _, name := range b.Missing {
		tags = append(tags, tagMissing+name)
	}

	return tags
}

// parseCatalog reads the output of "restic snapshots --json". It ignores snapshots that Colloid has not made.
func parseCatalog(listing []byte) (catalog, error) {
	var snapshots []snapshot
	if err := json.Unmarshal(listing, &snapshots); err != nil {
		return nil, fmt.Errorf("decode restic's list of snapshots: %w", err)
	}

	var c catalog
	entries := map[string]*entry{}
	for _, s := range snapshots {
		ids := s.values(tagBackup)
		cluster, isOurs := strings.CutPrefix(s.Hostname, hostPrefix)
		if !isOurs || len(ids) != 1 || len(s.Paths) != 1 {
			continue
		}

		e := entries[ids[0]]
		if e == nil {
			e = &entry{Backup: api.Backup{ID: ids[0], Cluster: cluster, Time: s.Time}, snapshots: map[string]string{}, interrupted: true}
			entries[e.ID] = e
			c = append(c, e)
		}

		file := strings.TrimPrefix(s.Paths[0], "/")
		e.snapshots[file] = s.ID
		if file == api.BackupDefinitions {
			e.describe(s)
		}
	}

	for _, e := range c {
		e.noteLostVolumes()
	}

	slices.SortFunc(c, func(a, b *entry) int { return cmp.Or(b.Time.Compare(a.Time), cmp.Compare(a.ID, b.ID)) })
	return c, nil
}

// describe reverses tagsOf.
func (e *entry) describe(last snapshot) {
	e.interrupted = false
	e.Finished = last.Time.UTC()
	e.Time = e.Finished
	for _, text := range last.values(tagStarted) {
		if started, err := time.Parse(time.RFC3339Nano, text); err == nil {
			e.Time = started
		}
	}

	e.Requested = slices.Contains(last.Tags, tagRequested)
	e.Projects = last.values(tagProject)
	e.Missing = last.values(tagMissing)
	e.Volumes = nil

	for _, text := range last.values(tagVolume) {
		name, size, _ := strings.Cut(text, ":")
		bytes, _ := strconv.ParseUint(size, 10, 64) // it is only shown
		e.Volumes = append(e.Volumes, api.BackupVolume{Name: name, Bytes: bytes})
	}
}

// noteLostVolumes moves the volumes whose snapshots have been removed from the repository to Missing.
func (e *entry) noteLostVolumes() {
	e.Volumes = slices.DeleteFunc(e.Volumes, func(v api.BackupVolume) bool {
		isLost := e.snapshots[volumeFile(v.Name)] == ""
		if isLost {
			e.Missing = append(e.Missing, v.Name)
		}
		return isLost
	})
}

// backups returns the backups that can be restored.
func (c catalog) backups() []api.Backup {
	list := []api.Backup{}
	for _, e := range c {
		if !e.interrupted {
			list = append(list, e.Backup)
		}
	}
	return list
}

// of returns a cluster's backups, except for those from the future.
func (c catalog) of(cluster string, now time.Time) catalog {
	return slices.DeleteFunc(slices.Clone(c), func(e *entry) bool {
		return e.Cluster != cluster || e.IsFromTheFuture(now)
	})
}

// lastComplete returns the newest complete backup, or the zero value.
func (c catalog) lastComplete() api.Backup {
	if i := slices.IndexFunc(c, (*entry).isComplete); i >= 0 {
		return c[i].Backup
	}
	return api.Backup{}
}

// volumeTimes returns the time of each volume's newest backup.
func (c catalog) volumeTimes() map[string]time.Time {
	times := map[string]time.Time{}
	for _, e := range slices.Backward(c) {
		for _, v := range e.Volumes {
			times[v.Name] = e.Time
		}
	}
	return times
}

// requestedSince counts the backups that were made on request after a time.
func (c catalog) requestedSince(since time.Time) (count int) {
	for _, e := range c {
		if e.Requested && e.Time.After(since) {
			count++
		}
	}
	return count
}

// find returns the snapshot and the file that hold a volume of a backup, or its api.BackupDefinitions.
func (c catalog) find(id, name string) (snapshotID, file string, err error) {
	i := slices.IndexFunc(c, func(e *entry) bool { return e.ID == id && !e.interrupted })
	if i < 0 {
		return "", "", fmt.Errorf("there is no backup %.40q: see `colloid backup list`", id)
	}

	file = name
	isImage := strings.HasPrefix(name, imagePrefix) && c[i].snapshots[name] != ""
	if _, isVolume := c[i].Volume(name); isVolume {
		file = volumeFile(name)
	} else if !isImage && name != api.BackupDefinitions {
		return "", "", fmt.Errorf("backup %s has no volume %.80q", id, name)
	}

	return c[i].snapshots[file], file, nil
}
