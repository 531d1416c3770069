//go:build !giouring

package reactor

import (
	"errors"
	"testing"
)

var drivers = []string{DriverEpoll}

func TestPlainBuildSaysThatItUsesEpoll(t *testing.T) {
	r := open(t, small(DriverAuto, loopback4))
	if want := "epoll (this build lacks io_uring: use `make build`)"; r.Driver() != want {
		t.Errorf("driver %q, want %q", r.Driver(), want)
	}

	run(t, r, echo(r))
	roundTrip(t, dial(t, r.LocalAddress()), "ping")

	if _, err := Open(small(DriverURing, loopback4)); !errors.Is(err, errBuiltWithoutURing) {
		t.Errorf("io_uring: %v", err)
	}
}
