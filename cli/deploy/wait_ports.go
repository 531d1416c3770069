package deploy

import (
	"context"
	"errors"
	"slices"

	"colloid.net/cli/client"
	"colloid.net/cli/exit"
	"colloid.net/ipc/api"
)

// ForFreePorts waits until the connected host has freed the published ports of some stopped workloads. The next command of a
// script may be a program that binds one of them.
func (f WaitFlags) ForFreePorts(ctx context.Context, s *client.Session, keys []string) error {
	if !f.Enabled && !f.LikeCompose {
		return nil
	}

	var name string
	err := s.Await(ctx, client.Within(stopConfirmation, func() (bool, error) {
		status, err := s.Status()
		if err != nil {
			return false, err
		}

		at := slices.IndexFunc(status.Workloads, func(w api.WorkloadStatus) bool { return w.ClosesPorts && slices.Contains(keys, w.Key) })
		if at >= 0 {
			name = client.NameOf(status.Workloads[at].Key)
		}
		return at < 0, nil
	}))
	if errors.Is(err, client.ErrTimeout) {
		return exit.Errorf(exit.Failed, "%s is stopped, but the host has not freed its ports\n  See `colloid status`.", name)
	}
	return err
}
