package retention

import "math"

// Densest returns the position of the candidate whose removal leaves the smallest gap for its age, or -1. The snapshots must be
// ordered newest first. It never returns the newest or the oldest, so a history that is thinned in this order keeps its reach,
// and stays densest in the recent past.
func Densest(snapshots []Snapshot, isCandidate func(position int) bool) int {
	best, smallest := -1, math.Inf(1)
	for i := 1; i < len(snapshots)-1; i++ {
		newer, older := snapshots[i-1].Time, snapshots[i+1].Time
		gap := float64(newer.Sub(older)) / float64(max(1, snapshots[0].Time.Sub(older)))
		if isCandidate(i) && gap < smallest {
			best, smallest = i, gap
		}
	}
	return best
}
