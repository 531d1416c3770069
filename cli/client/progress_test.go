package client

import (
	"errors"
	"strings"
	"testing"
	"testing/synctest"
	"time"
)

func TestWaitGivesUpOnlyWithoutProgressOrAtTheUsersLimit(t *testing.T) {
	for limit, want := range map[time.Duration]time.Duration{0: time.Hour + DefaultTimeout, time.Minute: time.Minute} {
		synctest.Test(t, func(t *testing.T) {
			began := time.Now()
			p := (&App{Timeout: limit}).NewProgress("", DefaultTimeout)
			err := Poll(t.Context(), time.Second, func() (bool, error) {
				p.Advance(uint64(min(time.Since(began), time.Hour)))
				return false, p.Err()
			})

			if !errors.Is(err, ErrTimeout) || time.Since(began) != want {
				t.Errorf("with the limit %v: %v after %v, want %v", limit, err, time.Since(began), want)
			}
		})
	}
}

func TestProgressShowsBytesRateAndTimeLeft(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var log strings.Builder
		p := (&App{Errors: &log}).NewProgress("copying", 0)
		for second := range uint64(21) {
			p.Show(second<<21, 30<<20)
			time.Sleep(time.Second)
		}

		// In the end, the total has proved to be too low.
		if want := "copying: 20.0MiB of 30.0MiB, 2.0MiB/s, 5s left\ncopying: 40.0MiB, 2.0MiB/s\n"; log.String() != want {
			t.Errorf("got %q, want %q", log.String(), want)
		}
	})
}
