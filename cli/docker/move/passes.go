package move

import (
	"context"
	"fmt"
	"slices"
	"time"

	"colloid.net/cli/client"
	"colloid.net/cli/exit"
	"colloid.net/cli/volumes"
)

const (
	// roundsMax limits the rounds of early passes.
	roundsMax = 5
	// shortRound is a round during which too little has changed to be worth another.
	shortRound = 5 * time.Second
)

// copyEarly copies all volumes while Docker still serves. The stop must follow at once.
//
// Each round makes one pass over every volume, and catches up with the changes during the previous round. There are at least two, so
// that the first volume does not fall behind by the whole copy of the others.
func copyEarly(ctx context.Context, s *client.Session, fillers ...*volumes.Filler) error {
	var durations []time.Duration
	for needsRound(durations) {
		began := time.Now()
		for _, filler := range fillers {
			if !filler.IsLive {
				continue
			}
			if err := filler.CopyEarly(ctx, s); err != nil {
				return err
			}
		}
		durations = append(durations, time.Since(began))
	}
	return nil
}

// needsRound reports whether another round would shorten the last pass, after rounds of some durations.
func needsRound(durations []time.Duration) bool {
	count := len(durations)
	if count < 2 {
		return true
	}

	last, previous := durations[count-1], durations[count-2]
	isCatchingUp := last < previous*2/3
	return count < roundsMax && last > shortRound && isCatchingUp
}

// fillAll makes the last pass of every volume. An ordinary deploy would leave a volume that exists as it is.
func fillAll(ctx context.Context, s *client.Session, filler *volumes.Filler) error {
	wanted := slices.DeleteFunc(slices.Clone(filler.Pending), (*volumes.Fill).IsMissing)
	if err := filler.FillRemaining(ctx, s); err != nil {
		return err
	}

	for _, f := range wanted {
		if !slices.Contains(filler.Filled, f) {
			return exit.Errorf(exit.Failed, "another command has put data into volume %s", f.Volume)
		}
	}
	return nil
}

// describeDowntime returns the end of the plan's line about the downtime, given the estimate for the last passes.
func describeDowntime(lastPass time.Duration) string {
	const (
		span = "down from the stop of Docker's containers until Colloid's are ready"
		step = 5 * time.Second // an estimate is no more exact, and the move's other steps take about as long
	)

	estimate := fmt.Sprintf("%.0f s", (lastPass.Round(step) + step).Seconds())
	if lastPass > 2*time.Minute {
		estimate = fmt.Sprintf("%.0f minutes", lastPass.Minutes())
	}
	return span + ": about " + estimate + ", plus the services' own stop and start"
}
