package archive

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"os"
	"path/filepath"
	"slices"
	"strings"

	"golang.org/x/sys/unix"

	"colloid.net/internal/workload"
	"colloid.net/ipc/volumepb"
	"colloid.net/volumed/disk"
	"colloid.net/volumed/filereplica"
	"colloid.net/volumed/filesnapshot"
)

// directoriesMax bounds the work of matching the names in a request.
const directoriesMax = 1024

// ArrangeSnapshot gives a snapshot the directories that a request of OPERATION_RESTORE asks for.
func ArrangeSnapshot(ctx context.Context, r *filereplica.Replica, s *filesnapshot.Snapshot, q *volumepb.Request) (*filesnapshot.Snapshot, error) {
	if q.Project == "" && len(q.Directories) == 0 {
		return s, nil
	}

	present, err := s.Volumes(r.Store)
	if err != nil {
		return nil, err
	}

	renamed, lacking, err := planDirectories(present, q)
	if err != nil {
		return nil, err
	}
	if len(renamed)+len(lacking) == 0 {
		return s, nil
	}

	arranged, err := s.Rearrange(ctx, r.Store, renamed, lacking)
	if err == nil {
		r.Bookmarks.Set(filereplica.BookmarkPrepared, arranged)
	}
	return arranged, err
}

// ArrangeTree is like ArrangeSnapshot for the files below root.
func ArrangeTree(root string, q *volumepb.Request) error {
	if q.Project == "" && len(q.Directories) == 0 {
		return nil
	}

	present, err := VolumesIn(root)
	if err != nil {
		return err
	}

	renamed, lacking, err := planDirectories(present, q)
	if err != nil {
		return err
	}
	if err := renameDirectories(root, renamed); err != nil {
		return err
	}
	return filesnapshot.AddVolumes(root, lacking)
}

// planDirectories returns the directories that a request of OPERATION_RESTORE renames, and those that it adds.
func planDirectories(present []string, q *volumepb.Request) (renamed map[string]string, added []string, err error) {
	renamed, lacking, err := matchDirectories(present, q.Directories, q.Project)
	if err != nil || q.Project == "" {
		return renamed, lacking, err
	}

	// What a copy lacks may still be filled from a local directory. If it lacks all, its workloads would start without the data.
	if len(present) > 0 && len(lacking) == len(sortedSet(q.Directories)) {
		return nil, nil, fmt.Errorf("the original has the volumes %.200s, and none corresponds to one of the copy's, %.200s",
			strings.Join(present, ", "), strings.Join(lacking, ", "))
	}
	return renamed, nil, nil
}

// ArrangeImport gives the directories of an unpacked archive the names of a project's volumes. It fails if one is left without
// a directory, because that volume would start empty, or its workloads would wait for ever.
func ArrangeImport(tree string, wanted []string, project string) error {
	present, err := VolumesIn(tree)
	if err != nil {
		return err
	}

	renamed, lacking, err := matchDirectories(present, wanted, project)
	if err != nil {
		return err
	}
	if len(lacking) > 0 {
		return fmt.Errorf("the archive needs a top-level directory for each volume: %s", strings.Join(sortedSet(wanted), ", "))
	}
	return renameDirectories(tree, renamed)
}

func renameDirectories(tree string, renamed map[string]string) error {
	for old, name := range renamed {
		if err := disk.Rename(filepath.Join(tree, old), filepath.Join(tree, name), unix.RENAME_NOREPLACE); err != nil {
			return err
		}
	}
	return nil
}

// matchDirectories is like filesnapshot.MatchVolumes, and also returns the wanted names that nothing matches.
func matchDirectories(present, wanted []string, project string) (renamed map[string]string, lacking []string, err error) {
	wanted = sortedSet(wanted)
	if len(wanted) > directoriesMax || slices.ContainsFunc(wanted, func(name string) bool { return !workload.ValidName(name) }) {
		return nil, nil, errors.New("invalid names of volumes")
	}

	renamed = filesnapshot.MatchVolumes(present, wanted, project)
	provided := slices.AppendSeq(slices.Clip(present), maps.Values(renamed))
	return renamed, slices.DeleteFunc(wanted, func(name string) bool { return slices.Contains(provided, name) }), nil
}

func sortedSet(names []string) []string { return slices.Compact(slices.Sorted(slices.Values(names))) }

// VolumesIn returns the sorted names of the volumes in the root of their file system. It leaves the directory's access time alone,
// because the next snapshot and backup of an idle volume would have to save that change.
func VolumesIn(path string) ([]string, error) {
	names, err := namesIn(path)
	names = slices.DeleteFunc(names, func(name string) bool { return !workload.ValidName(name) })
	slices.Sort(names)
	return names, err
}

func namesIn(path string) ([]string, error) {
	directory, err := os.OpenFile(path, os.O_RDONLY|unix.O_DIRECTORY|unix.O_NOATIME, 0)
	if err != nil {
		return nil, err
	}
	defer directory.Close()

	return directory.Readdirnames(0)
}
