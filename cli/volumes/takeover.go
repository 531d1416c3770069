package volumes

import (
	"context"
	"errors"
	"fmt"
	"slices"

	"colloid.net/cli/client"
	"colloid.net/cli/exit"
	"colloid.net/cli/output"
	"colloid.net/internal/cmdline"
	"colloid.net/ipc/api"
)

// TakeOverHost promotes the sound replicas of all volumes that wait for a dead host.
func TakeOverHost(ctx context.Context, s *client.Session, name string, confirmed bool) error {
	waiting, err := volumesWaitingFor(ctx, s, name)
	if err != nil {
		return err
	}
	if len(waiting) == 0 {
		s.App.Data("no volume waits for %s", name)
		return nil
	}

	var sound []*Client
	var problems []string
	for _, c := range waiting {
		if reason := c.whySkipped(); reason != "" {
			problems = append(problems, reason)
			continue
		}

		sound = append(sound, c)
		c.announce(c.successor())
	}

	if len(sound) > 0 {
		warnOfOldOwner(s.App, name)
	}
	if len(sound) > 0 && !confirmed {
		if err := s.App.Confirm(); err != nil {
			return err
		}
	}

	problems = append(problems, promoteAll(sound)...)
	if len(problems) > 0 {
		return failureOf(exit.NeedsOperator, problems)
	}
	return nil
}

// TakeOverFromOriginal is like TakeOverHost for a host that was started from the dead one's disk image, and so has its replicas. The
// operator has confirmed that the original is off. A volume that cannot be promoted is left to its alarm.
func TakeOverFromOriginal(ctx context.Context, s *client.Session, original string) error {
	var waiting []*Client
	isUnsound := func(c *Client) bool { return c.whySkipped() != "" }
	err := s.Await(ctx, client.Within(promoteTimeout, func() (_ bool, err error) {
		waiting, err = volumesWaitingFor(ctx, s, original)
		return !slices.ContainsFunc(waiting, isUnsound), err
	}))
	if err != nil && !errors.Is(err, client.ErrTimeout) {
		return err
	}

	for _, c := range waiting {
		if reason := c.whySkipped(); reason != "" {
			s.App.Talk("warning: %s", reason)
		}
	}
	if problems := promoteAll(slices.DeleteFunc(waiting, isUnsound)); len(problems) > 0 {
		return failureOf(exit.Failed, problems)
	}
	return nil
}

// failureOf returns a failure with one message for each problem.
func failureOf(code int, problems []string) error {
	failure := &exit.Error{Code: code}
	for _, problem := range problems {
		failure.Lines = append(failure.Lines, output.Message(problem))
	}
	return failure
}

// promoteAll promotes the successors of some volumes at the same time. One volume's failure does not keep the others down.
func promoteAll(volumes []*Client) (problems []string) {
	begun := map[*Client]api.VolumeRequest{}
	for _, c := range volumes {
		q := c.promotionOf(c.successor())
		if err := c.beginPromotion(q); err != nil {
			problems = append(problems, err.Error())
			continue
		}
		begun[c] = q
	}

	for _, c := range volumes {
		q, hasBegun := begun[c]
		if !hasBegun {
			continue
		}
		if err := c.finishPromotion(q); err != nil {
			problems = append(problems, err.Error())
		}
	}

	return problems
}

// volumesWaitingFor returns the volumes that have a replica on a dead host, and have not gone on without it.
func volumesWaitingFor(ctx context.Context, s *client.Session, name string) (waiting []*Client, err error) {
	host, err := s.ResolveCell(name)
	if err != nil {
		return nil, err
	}

	status, err := s.Status()
	if err != nil {
		return nil, err
	}

	for _, v := range status.Volumes {
		c := &Client{VolumeStatus: v, ctx: ctx, app: s.App, session: s, status: status}
		if c.isReachable(host) {
			return nil, exit.Errorf(exit.Failed, "%s has not been declared dead\n"+
				"  If the host has just failed, repeat the command in a few seconds. To move the projects of a working host, run `%s`.",
				name, cmdline.Format("colloid cells drain %s", name))
		}

		isMember := slices.ContainsFunc(v.Replicas, func(r api.VolumeReplica) bool { return r.Cell == host && r.Member })
		needsHost := v.Owner == host || (isMember && !c.isIdle())
		if needsHost && !v.Serving {
			waiting = append(waiting, c)
		}
	}

	own := s.StatusOfPeer(host)
	for _, c := range waiting {
		if Serves(own, c.Name) {
			return nil, exit.Errorf(exit.Failed, "%s is running and serves volume %s, so a promotion would lose its latest writes\n"+
				"  Repair the network between the hosts, or switch that host off first.", name, c.Name)
		}
	}

	return waiting, nil
}

// Serves reports whether the host that has sent a status says that it serves a volume itself. status may be nil.
func Serves(status *api.Status, volume string) bool {
	return status != nil && slices.ContainsFunc(status.Volumes, func(v api.VolumeStatus) bool {
		return v.Name == volume && v.Serving && v.Owner == status.Cell.ID
	})
}

// isIdle reports whether no workload of the volume should run. Its state then does not show that it lacks an owner.
func (c *Client) isIdle() bool {
	return c.State == api.VolumeStopped || c.State == api.VolumeUnused
}

func (c *Client) isReachable(cell string) bool {
	return slices.ContainsFunc(c.Replicas, func(r api.VolumeReplica) bool { return r.Cell == cell && r.Reachable })
}

// whySkipped returns the message for a volume whose promotion is a decision of its own, or "".
func (c *Client) whySkipped() string {
	if c.State != api.VolumeUnavailable && !c.isIdle() {
		return fmt.Sprintf("volume %s is down, but was skipped, because its state is %q\n"+
			"  The volume may not need a promotion. If it stays down, check `colloid status`.", c.Name, c.State)
	}

	skipped := "volume " + c.Name + " was skipped, because "
	var flaw string
	switch best := c.successor(); {
	case !best.HasData:
		return skipped + "no reachable host has a complete copy\n  " + c.wayOut()
	case best.Damaged:
		flaw = "is damaged"
	case best.Mixed:
		flaw = "was catching up, and mixes old and new data"
	case best.Diverged:
		flaw = "has a history of its own"
	case isStale(best):
		flaw = "lacks the latest writes"
	default:
		return ""
	}

	return skipped + "its remaining replica " + flaw + "\n  Bring the host back, or accept the loss with `" +
		cmdline.Format("colloid volumes promote %s", c.Name) + "`.\n  " + c.describeBackup()
}
