package hostsetup

import (
	"maps"
	"slices"

	"colloid.net/cli/client"
	"colloid.net/internal/movejournal"
)

// Moving returns the projects whose move from Docker has begun on this machine and has not ended, if this machine is a host of the
// session's cluster. The cluster learns of a move only once its images have arrived.
func Moving(s *client.Session) []string {
	var entries map[string]movejournal.Entry
	_ = ReadJournal(s.App, &entries) // `colloid up` reports a damaged journal
	if len(entries) == 0 {
		return nil
	}

	if cell, _, _ := s.LocalCell(); cell == "" {
		return nil
	}
	return slices.Sorted(maps.Keys(entries))
}
