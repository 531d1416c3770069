package hostsetup

import (
	"context"
	"fmt"
	"os"
	"slices"
	"strings"

	"colloid.net/cli/accept"
	"colloid.net/cli/client"
	"colloid.net/cli/docker/movedlist"
	"colloid.net/cli/exit"
	"colloid.net/cli/volumes"
	"colloid.net/internal/cmdline"
	"colloid.net/internal/workload"
	"colloid.net/ipc/api"
)

// checkReturned refuses each group of a deleted project that has files which `colloid volumes detach` has not copied back.
func (r *removal) checkReturned(ctx context.Context, s *client.Session) (refusals []accept.Refusal, _ error) {
	returned, err := movedlist.ReadReturned(r.app.Variable)
	if err != nil {
		return nil, exit.Errorf(exit.Failed, "%w", err)
	}

	for _, v := range r.status.Volumes {
		if !r.hasGroup(v.Name) {
			continue
		}

		stale, err := r.staleMembers(ctx, s, v.Name, returned)
		if err != nil {
			cause := fmt.Sprintf("cannot tell whether Docker has the current files of %s: %v", v.Name, err)
			refusals = append(refusals, accept.Refusal{Kind: accept.Exported, Object: v.Name, Cause: cause, Remedy: "See `colloid volumes`."})
		}
		if len(stale) > 0 {
			refusals = append(refusals, accept.Refusal{Kind: accept.Exported, Object: v.Name, Cause: r.describeExport(v.Name, stale, returned)})
		}
	}
	return refusals, nil
}

// staleMembers returns the volumes of a group that have not been copied back, or that have changed since.
func (r *removal) staleMembers(ctx context.Context, s *client.Session, group string, returned movedlist.Returned) (stale []string, _ error) {
	members, err := volumes.MountedMembers(ctx, s, r.status, group)
	if err != nil {
		return nil, err
	}

	for _, volume := range members {
		if isLease := strings.HasSuffix(volume, "-lease") && r.sourceOf(volume) == ""; isLease { // it has no files
			continue
		}

		var hash string
		if returned[volume] != "" {
			hash, err = volumes.HashFiles(ctx, s, group, volume)
		}
		if err != nil {
			return nil, err
		}
		if hash == "" || hash != returned[volume] {
			stale = append(stale, volume)
		}
	}
	return stale, nil
}

// hasGroup reports whether a group, such as shop-db-0, may have the project's data. A group is named after one of its volumes.
func (r *removal) hasGroup(name string) bool {
	group, _ := workload.SplitVolumeGroup(name)
	isUsed := slices.ContainsFunc(r.status.Workloads, func(w api.WorkloadStatus) bool { return w.VolumeGroup == group })
	return r.sourceOf(group) != "" || (r.isOwnName(group) && !isUsed)
}

// describeExport returns the refusal for some volumes of a group, with the commands that give their files to Docker.
func (r *removal) describeExport(group string, members []string, returned movedlist.Returned) string {
	cause := "Docker lacks the current files of " + strings.Join(members, ", ")
	changed := slices.DeleteFunc(slices.Clone(members), func(volume string) bool { return returned[volume] == "" })
	if len(changed) > 0 {
		cause += "\n  The files of " + strings.Join(changed, ", ") + " have changed since `colloid volumes detach` copied them back."
	}

	archive := group + ".tar"
	lines := []string{
		cause,
		"  To copy them back, run these commands:",
		"    " + cmdline.Format("colloid volumes export %s %s", group, archive),
	}

	var unplaced []string
	for _, volume := range members {
		path := r.sourceOf(volume)
		if info, err := os.Lstat(path); path == "" || (err == nil && !info.IsDir()) {
			unplaced = append(unplaced, volume)
			lines = append(lines, "    "+extraction(archive, volume, "."))
			continue
		}

		// A new directory gets its own owner, mode and ACL from the archive, and passes on no old ACL.
		scratch := path + ".export"
		lines = append(lines,
			"    "+cmdline.Format("sudo mkdir -p %s %s", scratch, path),
			"    "+extraction(archive, volume, scratch),
			"    "+cmdline.Format("sudo mv -T %s %s", path, path+".old"),
			"    "+cmdline.Format("sudo mv -T %s %s", scratch+"/"+volume, path),
			"    "+cmdline.Format("sudo rmdir %s", scratch))
	}

	if len(unplaced) > 0 {
		lines = append(lines, "  Then put the files of "+strings.Join(unplaced, ", ")+" where the Compose file mounts them.")
	}
	return strings.Join(lines, "\n")
}

// extraction returns the command that unpacks a volume. Without the pattern, tar leaves out ACLs, and the group gets the rights of their mask.
func extraction(archive, volume, directory string) string {
	return cmdline.Format("sudo tar -C %s", directory) + " --numeric-owner --xattrs --xattrs-include='*' " + cmdline.Format("-xf %s %s", archive, volume)
}
