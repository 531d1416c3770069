package volumes

import (
	"context"
	"errors"
	"slices"
	"strings"
	"time"

	"colloid.net/cli/client"
	"colloid.net/cli/compose"
	"colloid.net/cli/exit"
	"colloid.net/cli/verify"
	"colloid.net/internal/workload"
	"colloid.net/ipc/api"
	"colloid.net/ipc/volumepb"
)

// Find returns the volume that an operator's name for it means, which may be that of a workload or a Compose service.
func Find(ctx context.Context, s *client.Session, name string) (api.VolumeStatus, error) {
	c, err := Open(ctx, s, name, 0)
	return c.VolumeStatus, err
}

// Open is like [Find], but returns a client whose waits give up after timeout without progress. 0 means no limit.
func Open(ctx context.Context, s *client.Session, name string, timeout time.Duration) (*Client, error) {
	c := &Client{ctx: ctx, app: s.App, session: s, timeout: timeout}
	return c, c.findQualified(name)
}

func (c *Client) findQualified(name string) error {
	err := c.find(name)
	if err == nil || errors.Is(err, verify.ErrDisagreement) {
		return err
	}

	service, _, _ := strings.Cut(name, "/")
	if err := c.find(c.session.Qualify(service) + strings.TrimPrefix(name, service)); err != nil {
		return c.findMounted(name, err)
	}
	return nil
}

// findMounted looks for a name among the workloads' volumes. It selects a group whose volume has that name in its Compose file, and
// explains a volume inside a group with another name. Otherwise it returns notFound.
func (c *Client) findMounted(typed string, notFound error) error {
	all, _ := c.session.Workloads() // the caller has another error to report
	project, _ := c.app.LocalProject()
	name := strings.TrimSuffix(compose.NativeName(typed), "-0")
	isMeant := func(candidate string) bool {
		return candidate != "" && (candidate == name || candidate == project.Name+"-"+name)
	}

	for _, stored := range all {
		for _, spec := range client.SpecsIn(stored) {
			at := slices.IndexFunc(spec.Volumes, func(v workload.Volume) bool { return isMeant(v.Name) || isMeant(v.Alias) })
			if at < 0 {
				continue
			}

			v, group := spec.Volumes[at], spec.VolumeGroup(stored.Key, 0)
			if isMeant(v.Alias) && v.Name == spec.Group {
				return c.find(v.Name)
			}
			if !strings.HasPrefix(group+"-", typed+"-") {
				return exit.Errorf(exit.Failed, "volume %s: not found, but the group %s has the volume %s\n"+
					"  Name %[2]s instead. The command then acts on all volumes of that group.", typed, group, v.Name)
			}
		}
	}
	return notFound
}

// Remove deletes a volume that no workload uses from all cells, like "colloid volumes rm".
func Remove(ctx context.Context, s *client.Session, name string) error {
	c := &Client{ctx: ctx, app: s.App, session: s}
	if err := c.find(name); err != nil {
		return err
	}
	if err := c.selectKind(""); err != nil {
		return err
	}
	if err := c.request(api.VolumeRequest{Remove: true}); err != nil {
		return err
	}

	noteLockedDirectories(c.app, c.status, &c.VolumeStatus)
	return nil
}

// RemoveMembers deletes some volumes of a group whose workloads have been deleted. The group's snapshots keep their files.
func RemoveMembers(ctx context.Context, s *client.Session, group string, members []string) error {
	c := &Client{ctx: ctx, app: s.App, session: s, timeout: client.DefaultTimeout}
	if err := c.find(group); err != nil {
		return err
	}

	release, err := c.borrow()
	if err != nil {
		return err
	}
	defer release()

	if err := c.authorize(c.Owner); err != nil {
		return err
	}
	for _, name := range members {
		if _, err := c.call(c.Owner, "deleting "+name, &volumepb.Request{Operation: volumepb.Operation_OPERATION_UNFILL, Volume: name}); err != nil {
			return err
		}
	}
	if c.isSynchronous() {
		return nil
	}

	// Otherwise a failover would bring the files back.
	reply, err := c.call(c.Owner, "snapshotting", &volumepb.Request{Operation: volumepb.Operation_OPERATION_SNAPSHOT, Automatic: true})
	if err == nil {
		_, err = c.awaitCommit(reply)
	}
	return err
}
