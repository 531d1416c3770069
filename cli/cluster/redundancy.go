package cluster

import (
	"context"
	"io"
	"slices"
	"time"

	"colloid.net/cli/client"
	"colloid.net/cli/output"
	"colloid.net/internal/projects"
	"colloid.net/internal/workload"
	"colloid.net/ipc/api"
)

// PrintRedundancy says what the loss of a host would cost, and how to lower that cost.
func PrintRedundancy(w io.Writer, list ...projects.Redundancy) {
	const indent = "      "
	for _, r := range list {
		if len(r.Volumes) > 0 {
			r.Summary += ": " + firstOf(r.Volumes, 5)
		}

		output.PrintWrapped(w, "DATA  ", r.Summary)
		output.PrintWrapped(w, indent, r.Cost)
		output.PrintWrapped(w, indent, r.Next)
	}
}

// printAdvisedRedundancy is like PrintRedundancy, but its commands select the same cluster as the running one.
func printAdvisedRedundancy(w io.Writer, a *client.App, list []projects.Redundancy) {
	for _, r := range list {
		r.Cost, r.Next = a.Advise(r.Cost), a.Advise(r.Next)
		PrintRedundancy(w, r)
	}
}

// PrintTied names the services that no other host could run, and reports whether there are any.
func PrintTied(w io.Writer, status *api.Status) bool {
	list := projects.TiedServices(status)
	for _, tied := range list {
		output.PrintWrapped(w, "TIED  ", client.NameOf(tied.Key)+" has no failover, because no other host could run it")
		output.PrintWrapped(w, "      ", client.WithHostNames(status, tied.Reason))
	}
	return len(list) > 0
}

func hasUnprotectedData(status *api.Status) bool {
	return slices.ContainsFunc(projects.RedundancyOf(status), func(r projects.Redundancy) bool { return r.IsUnprotected })
}

// measureTimeout is how long a cell that has joined gets to measure its round trip.
const measureTimeout = 3 * time.Second

// warnOfDistance warns a cell that has joined a lone host if all commits will now wait for a long round trip. A later host never
// makes the nearest pair more distant.
func warnOfDistance(ctx context.Context, s *client.Session) {
	var roundTrip time.Duration
	ctx, cancel := context.WithTimeout(ctx, measureTimeout)
	defer cancel()

	// The first measurements are often too long, so only a short one ends the wait.
	_ = s.Await(ctx, func() (bool, error) {
		status, err := s.Status()
		if err != nil || len(status.SyncCells) == 0 {
			return true, nil
		}

		roundTrip = 0
		for _, cell := range status.Cells {
			roundTrip = max(roundTrip, time.Duration(cell.RTTMicrosecond)*time.Microsecond)
		}
		return roundTrip > 0 && roundTrip <= workload.SyncRoundTripMax, nil
	})

	if roundTrip > workload.SyncRoundTripMax {
		s.App.Talk("warning: %s", DescribeDistance(roundTrip))
	}
}

// DescribeDistance explains what a long round trip between the two nearest hosts means.
func DescribeDistance(roundTrip time.Duration) string {
	return "each fsync, and so each database commit, will wait for a round trip of " + roundTrip.Round(time.Millisecond).String() +
		" between the hosts\n  Commits wait only for the nearest copy, so a further host near an existing one removes that delay."
}
