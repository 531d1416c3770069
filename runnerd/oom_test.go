package runnerd

import (
	"testing"

	"colloid.net/internal/workload"
)

func TestAReservationLowersTheOOMScoreOnlyByItsShare(t *testing.T) {
	for reserved, want := range map[uint32]int{0: 900, 1: 900, 1000: 650, 4000: 1} {
		spec := &workload.Spec{Reserve: workload.Reservation{MemoryMiB: reserved}}
		if got := oomScore(spec, 4000); got != want {
			t.Errorf("%d of 4000 MiB: got %d, want %d", reserved, got, want)
		}
	}
}
