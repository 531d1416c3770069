package hostnet

import (
	"errors"
	"log/slog"
	"os"
	"time"

	"golang.org/x/sys/unix"
)

// ruleSettleTime gathers a burst of changes into one repair, and limits the cost of a program that keeps deleting rules.
const ruleSettleTime = 20 * time.Millisecond

// WatchRules calls changed, on another goroutine, soon after each change of the host's routing rules. systemd-networkd deletes
// the rules of other programs whenever it starts. A call that is in progress may outlast stop.
func WatchRules(changed func()) (stop func()) {
	socket, err := subscribeToRules()
	if err != nil {
		slog.Warn("cannot watch the routing rules, so repairs may take a few seconds", "error", err)
		return func() {}
	}

	go func() {
		for awaitChanges(socket) {
			changed()
		}
	}()
	return func() { socket.Close() }
}

func subscribeToRules() (*os.File, error) {
	fd, err := unix.Socket(unix.AF_NETLINK, unix.SOCK_RAW|unix.SOCK_CLOEXEC|unix.SOCK_NONBLOCK, unix.NETLINK_ROUTE)
	if err != nil {
		return nil, err
	}

	const groups = 1<<(unix.RTNLGRP_IPV4_RULE-1) | 1<<(unix.RTNLGRP_IPV6_RULE-1)
	if err := unix.Bind(fd, &unix.SockaddrNetlink{Family: unix.AF_NETLINK, Groups: groups}); err != nil {
		unix.Close(fd)
		return nil, err
	}
	return os.NewFile(uintptr(fd), "routing rules"), nil
}

// awaitChanges discards a burst of notifications. It returns false once the socket is closed.
func awaitChanges(socket *os.File) bool {
	var message [1]byte
	var deadline time.Time
	for {
		_ = socket.SetReadDeadline(deadline) // the read reports a closed socket
		_, err := socket.Read(message[:])
		if err != nil && !errors.Is(err, unix.ENOBUFS) { // lost notifications are changes too
			return errors.Is(err, os.ErrDeadlineExceeded)
		}

		if deadline.IsZero() {
			deadline = time.Now().Add(ruleSettleTime)
		}
	}
}
