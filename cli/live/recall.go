package live

import (
	"context"
	"errors"
	"slices"
	"strings"
	"time"

	"colloid.net/cli/client"
	"colloid.net/cli/exit"
	"colloid.net/internal/hostaccess"
	"colloid.net/internal/livedir"
	"colloid.net/ipc/api"
)

const (
	// recallTimeout is how long a project may take to reach this host, and to become ready there.
	recallTimeout = 3 * time.Minute
	// recallRetry is the pause between two requests. A request skips the services that are not ready.
	recallRetry = 5 * time.Second
)

// Recall brings a project to this host if a directory that is attached here is locked, because the cluster has placed the project
// elsewhere. A deploy cannot ask for this host at once, since only a volume that exists can be attached.
func Recall(ctx context.Context, s *client.Session, project string) error {
	cell, _, err := s.LocalCell()
	if err != nil {
		return err
	}
	status, err := s.Status()
	if err != nil {
		return err
	}

	groups := groupsAway(status, project, cell)
	if len(groups) == 0 {
		return nil
	}
	s.App.Talk("bringing %s to this host, which has its live directories", project)

	var requested time.Time
	err = s.Await(ctx, client.Within(recallTimeout, func() (bool, error) {
		status, err := s.Status()
		if err != nil {
			return false, err
		}
		if len(groupsAway(status, project, cell)) == 0 {
			return areMounted(s.App, groups) && !isStarting(status, project), nil
		}
		if time.Since(requested) < recallRetry {
			return false, nil
		}

		requested = time.Now()
		return false, s.Call(api.CodeRebalance, []byte{api.RebalanceOnlyReturns}, new(api.Rebalance))
	}))
	if err == nil {
		return nil
	}

	cause := err.Error()
	if errors.Is(err, client.ErrTimeout) {
		cause = "it has not become ready here in time"
	}
	return exit.Errorf(exit.Failed, "cannot bring %s to this host: %s\n"+
		"  The live directories of %s are locked while it runs elsewhere.\n"+
		"  See `colloid status`, let all its services run here, and run `colloid cluster rebalance`.", project, cause, strings.Join(groups, ", "))
}

// DescribeRecall returns the line of a plan for the Recall that follows once some candidates are attached, or "" if the project stays.
func DescribeRecall(s *client.Session, project string, all []Candidate) (string, error) {
	cell, _, err := s.LocalCell()
	if err != nil {
		return "", err
	}
	status, err := s.Status()
	if err != nil {
		return "", err
	}

	for i, v := range status.Volumes {
		getsDirectory := slices.ContainsFunc(all, func(c Candidate) bool { return c.Group == v.Name && c.Obstacle == nil })
		if getsDirectory && v.Owner != "" {
			status.Volumes[i].AttachedTo = append(v.AttachedTo, cell)
		}
	}

	// A stopped volume comes here by itself.
	status.Volumes = slices.DeleteFunc(status.Volumes, func(v api.VolumeStatus) bool { return v.State == api.VolumeStopped })
	if len(groupsAway(status, project, cell)) == 0 {
		return "", nil
	}
	return "bring " + project + " to this host, which restarts its services", nil
}

// confirmRecall says that attaching some candidates restarts the services, if it does. On a terminal, the operator may decline.
func confirmRecall(s *client.Session, project string, all []Candidate) error {
	line, err := DescribeRecall(s, project, all)
	if line == "" {
		return err
	}

	s.App.Talk("the project runs on another host, so this command will %s", line)
	if s.App.IsInteractive() && s.App.Ask("Continue? [y/N]") != client.Yes {
		return exit.Errorf(exit.Failed, "nothing was changed")
	}
	return nil
}

// groupsAway returns the volumes of a project that have a live directory on a cell, and whose owner has none.
func groupsAway(status *api.Status, project, cell string) (groups []string) {
	isMember := func(key string) bool {
		return slices.ContainsFunc(status.Workloads, func(w api.WorkloadStatus) bool { return w.Key == key && w.Project == project })
	}

	for _, v := range status.Volumes {
		isAway := slices.Contains(v.AttachedTo, cell) && !slices.Contains(v.AttachedTo, v.Owner)
		if isAway && slices.ContainsFunc(v.Workloads, isMember) {
			groups = append(groups, v.Name)
		}
	}
	return groups
}

// areMounted reports whether this host's directories of some groups show their volumes.
func areMounted(a *client.App, groups []string) bool {
	list, _ := Read(a)                   // Attach has read the list
	table, _ := hostaccess.LocalMounts() // and the table
	return !slices.ContainsFunc(list, func(d livedir.Directory) bool {
		layer, _ := livedir.LayerAt(table, d.Path)
		return slices.Contains(groups, d.Group) && layer != livedir.Volume
	})
}

// isStarting reports whether a service of a project is still on its way.
func isStarting(status *api.Status, project string) bool {
	underway := []api.WorkloadState{api.WorkloadStarting, api.WorkloadUpdating, api.WorkloadWaiting, api.WorkloadPaused, api.WorkloadCrashLoop}
	return slices.ContainsFunc(status.Workloads, func(w api.WorkloadStatus) bool {
		return w.Project == project && slices.Contains(underway, w.State)
	})
}
