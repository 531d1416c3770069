package volumes

import (
	"cmp"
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
		return cmp.Or(c.explainMember(name), err)
	}
	return nil
}

// explainMember returns an error if a name is that of a volume inside a group with another name, and otherwise nil.
func (c *Client) explainMember(typed string) error {
	all, _ := c.session.Workloads() // the caller has another error to report
	project, _ := c.app.LocalProject()
	name := strings.TrimSuffix(compose.NativeName(typed), "-0")

	for _, stored := range all {
		for _, spec := range client.SpecsIn(stored) {
			at := slices.IndexFunc(spec.Volumes, func(v workload.Volume) bool { return v.Name == name || v.Name == project.Name+"-"+name })
			if group := spec.VolumeGroup(stored.Key, 0); at >= 0 && !strings.HasPrefix(group+"-", typed+"-") {
				return exit.Errorf(exit.Failed, "volume %s: not found, but the group %s has the volume %s\n"+
					"  Name %[2]s instead. The command then acts on all volumes of that group.", typed, group, spec.Volumes[at].Name)
			}
		}
	}
	return nil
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
