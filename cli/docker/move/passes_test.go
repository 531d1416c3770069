package move

import (
	"testing"
	"time"
)

func TestEarlyRoundsGoOnWhileTheyCatchUp(t *testing.T) {
	for _, c := range []struct {
		seconds []time.Duration
		want    bool
	}{
		{nil, true},
		{[]time.Duration{1}, true},
		{[]time.Duration{600, 60}, true},
		{[]time.Duration{600, 2}, false},
		{[]time.Duration{600, 60, 55}, false},
		{[]time.Duration{9000, 3000, 1000, 300, 100}, false},
	} {
		var durations []time.Duration
		for _, seconds := range c.seconds {
			durations = append(durations, seconds*time.Second)
		}
		if got := needsRound(durations); got != c.want {
			t.Errorf("after %v: got %v", durations, got)
		}
	}
}
