package volumes

import (
	"context"
	"maps"
	"slices"
	"time"

	"colloid.net/cli/client"
	"colloid.net/cli/plan"
	"colloid.net/ipc/volumepb"
)

// Unfill waits until a group such as db-0 is served, and deletes all volumes in it, so that they can be filled again. No instance
// may ever have used the group. check is called at the last moment before each deletion. A timeout of 0 waits forever.
func Unfill(ctx context.Context, s *client.Session, group string, timeout time.Duration, check func() error) error {
	c := &Client{ctx: ctx, app: s.App, session: s, timeout: timeout}
	if err := c.awaitGroup(group); err != nil {
		return err
	}

	existing, err := c.listVolumes(group)
	if err != nil {
		return err
	}

	for _, name := range slices.Sorted(maps.Keys(existing)) {
		if err := c.authorize(c.Owner); err != nil {
			return err
		}
		if err := check(); err != nil {
			return err
		}

		c.app.Talk("deleting the earlier copy in volume %s", name)
		if _, err := c.call(c.Owner, "", &volumepb.Request{Operation: volumepb.Operation_OPERATION_UNFILL, Volume: name}); err != nil {
			return err
		}
	}
	return nil
}

// AwaitRemoval gives the cells a moment to drop volumes, because a new copy is refused while they are listed.
func AwaitRemoval(ctx context.Context, s *client.Session, names []string) {
	ctx, cancel := context.WithTimeout(ctx, 15*time.Second)
	defer cancel()

	_ = s.Await(ctx, func() (bool, error) { // the removal has been stored in any case
		status, err := s.Status()
		if err != nil {
			return false, err
		}
		return !slices.ContainsFunc(names, func(name string) bool { return plan.FindVolume(status, name) != nil }), nil
	})
}
