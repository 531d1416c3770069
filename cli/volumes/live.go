package volumes

import (
	"context"
	"slices"

	"colloid.net/cli/client"
	"colloid.net/cli/filetree"
	"colloid.net/internal/workload"
	"colloid.net/ipc/api"
	"colloid.net/ipc/volumepb"
)

// Fingerprint returns that of the directory which has filled one volume of a group, or nil if none has.
func Fingerprint(ctx context.Context, s *client.Session, group, volume string) (fingerprint []byte, err error) {
	c := &Client{ctx: ctx, app: s.App, session: s, timeout: client.DefaultTimeout}
	if err := c.find(group); err != nil {
		return nil, err
	}

	release, err := c.borrow()
	if err != nil {
		return nil, err
	}
	defer release()

	reply, err := c.call(c.Owner, "", &volumepb.Request{Operation: volumepb.Operation_OPERATION_LIST})
	return reply.GetVolumes()[volume], err
}

// FingerprintOfHostPath returns the fingerprint that a directory of this host would give a volume, or nil if it is empty.
func FingerprintOfHostPath(path string) ([]byte, error) {
	data, err := filetree.OpenHostData(path, "", true) // no file leaves the host
	if err != nil {
		return nil, err
	}

	tree, err := scanData(data)
	if err != nil || tree.size.files == 0 {
		return nil, err
	}
	return tree.fingerprint, nil
}

// SnapshotLive saves the volumes of some stopped workloads that have a live directory, because a script may go on to delete or
// replace their files. A failure only warns.
func SnapshotLive(ctx context.Context, s *client.Session, keys []string) {
	status, err := s.Status()
	if err != nil {
		return
	}

	var names []string
	for _, v := range status.Volumes {
		group, _ := workload.SplitVolumeGroup(v.Name)
		isUser := func(w api.WorkloadStatus) bool { return w.VolumeGroup == group && slices.Contains(keys, w.Key) }
		if slices.Contains(v.AttachedTo, v.Owner) && slices.ContainsFunc(status.Workloads, isUser) {
			names = append(names, v.Name)
		}
	}

	ctx, cancel := context.WithTimeout(ctx, releaseTimeout)
	defer cancel()

	_, failures := snapshotAll(ctx, s, status, api.VolumeStreamOwn, names, func() *volumepb.Request {
		return &volumepb.Request{Operation: volumepb.Operation_OPERATION_SNAPSHOT, Automatic: true}
	})
	for _, err := range failures {
		if err != nil {
			s.App.Talk("warning: no snapshot has the data as of this stop: %v", err)
		}
	}
}

// noteLockedDirectories says that the live directories of a deleted volume stay.
func noteLockedDirectories(a *client.App, status *api.Status, v *api.VolumeStatus) {
	for _, cell := range v.AttachedTo {
		a.Talk("the live directory of %s on %s stays locked\n  To remove it, run `colloid volumes detach --no-data` on that host.",
			v.Name, client.CellName(status, cell))
	}
}

// AttachedOn returns the names of the volumes that have a live directory on a cell.
func AttachedOn(status *api.Status, cell string) (names []string) {
	for _, v := range status.Volumes {
		if slices.Contains(v.AttachedTo, cell) {
			names = append(names, v.Name)
		}
	}
	return names
}
