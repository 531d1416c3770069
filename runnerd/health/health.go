// Package health probes an instance's readiness by its listening sockets, a TCP connection, an HTTP request or a command
// run as the workload's user. Probes go only to local addresses, so a compromised meshd cannot use them to reach other
// hosts.
package health

import (
	"bufio"
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"net"
	"net/netip"
	"strconv"
	"strings"
	"time"

	"colloid.net/internal/idle"
	"colloid.net/internal/workload"
)

// Default probe settings.
const (
	FirstInterval   = 100 * time.Millisecond // longest probe interval until the instance is ready
	DefaultInterval = 2 * time.Second
	DefaultTimeout  = time.Second
	DefaultFailures = 3
	// RunningIsReady is how long an instance without ports must run to count as ready.
	RunningIsReady = 500 * time.Millisecond

	// ReportAfter is how long a new instance's check must fail before the reason is reported. A changed reason is
	// reported after ReportAgain, doubling up to ReportAgainMax, so that a flapping reason does not flood the cluster.
	ReportAfter    = 2 * time.Second
	ReportAgain    = 10 * time.Second
	ReportAgainMax = 10 * time.Minute

	pausedInterval = 500 * time.Millisecond

	responseLineMax = 1024
	pathMax         = 48 // bytes of a path or program in a reason
	reasonMax       = 110
)

// Check is the readiness check of one instance.
type Check struct {
	Spec    *workload.Spec
	Address netip.Addr
	// Own is set if runnerd assigned Address to the instance on the container network.
	Own bool
	// RoutePorts and Sockets are for the default check.
	RoutePorts []uint16
	Sockets    Sockets
	// Ready is the initial state, for an instance that was ready before runnerd restarted.
	Ready bool
	// Loaded, if not nil, reports whether an instance without a probe can serve yet. It is polled every FirstInterval
	// until it returns true.
	Loaded func() bool
	// Paused, if not nil, reports whether Colloid has suspended the instance. A probe that fails then does not count.
	Paused func() bool
	// Execute runs the program of an exec check and returns its exit code.
	Execute func(timeout time.Duration) (int, error)
	// Changed is called with the first result and with each change.
	Changed func(ready bool, reason string)
	// Failing, if not nil, is called when the failure reason changes, with rate limiting.
	Failing func(reason string)
}

// reasonLimiter rate-limits reports of the failure reason.
type reasonLimiter struct {
	told string        // last reported reason
	next time.Time     // earliest next report
	wait time.Duration // delay after the next report
}

// begin resets the limiter. told is the reason already reported, if any.
func (t *reasonLimiter) begin(now time.Time, told string) {
	*t = reasonLimiter{told: told, next: now.Add(ReportAfter), wait: ReportAgain}
	if told != "" {
		t.next, t.wait = now.Add(ReportAgain), 2*ReportAgain
	}
}

// news reports whether reason should be reported now.
func (t *reasonLimiter) news(now time.Time, reason string) bool {
	if reason == t.told || now.Before(t.next) {
		return false
	}
	t.told, t.next, t.wait = reason, now.Add(t.wait), min(2*t.wait, ReportAgainMax)
	return true
}

// Run probes until the context ends.
func (c *Check) Run(ctx context.Context) {
	probe := c.probe()
	if probe == nil && !c.Ready && !sleep(ctx, RunningIsReady) {
		return
	}

	for !c.Ready && c.Loaded != nil && !c.Loaded() {
		if !sleep(ctx, FirstInterval) {
			return
		}
	}

	if probe == nil {
		c.Changed(true, "")
		return
	}

	timeout := duration(c.Spec.Health.TimeoutMillisecond, DefaultTimeout)
	interval := duration(c.Spec.Health.IntervalMillisecond, DefaultInterval)
	failuresMax := cmp.Or(int(c.Spec.Health.FailuresMax), DefaultFailures)

	c.awaitListener(ctx, min(interval, firstCheckDelayMax))

	ready, failures := c.Ready, 0
	if ready {
		c.Changed(true, "")
	}

	var tell reasonLimiter
	began := time.Now()
	tell.begin(began, "") // even in the start period, an operator who waits wants to know what for
	for {
		// The default probe only looks at the instance's sockets.
		isRoutine := ready && c.Spec.Health.Kind == workload.HealthDefault
		err := c.probeUnpaused(ctx, probe, timeout, isRoutine)
		if ctx.Err() != nil {
			return
		}

		switch {
		case err == nil:
			failures = 0
			if !ready {
				ready = true
				c.Changed(true, "")
			}
		case ready:
			failures++
			if failures >= failuresMax {
				ready = false
				reason := c.reason(err, timeout)
				tell.begin(time.Now(), reason)
				c.Changed(false, reason)
			}
		case c.Failing != nil:
			if reason := c.reason(err, timeout); tell.news(time.Now(), reason) {
				c.Failing(reason)
			}
		}

		pause := interval
		if isRoutine && err == nil { // runnerd then wakes once for all instances
			pause = idle.Until(interval)
		}
		if !ready {
			pause = min(interval, c.pauseUntilReady(time.Since(began)))
		}
		if !sleep(ctx, pause) {
			return
		}
	}
}

// probeUnpaused returns the result of the first probe that does not fail because of a pause. Asking for a pause costs more than a routine
// probe, which a pause does not hold up, so such a probe comes first.
func (c *Check) probeUnpaused(ctx context.Context, probe probe, timeout time.Duration, isRoutine bool) error {
	if ctx.Err() != nil {
		return ctx.Err()
	}
	if c.Paused == nil {
		return probe(ctx, timeout)
	}

	for {
		if isRoutine || !c.Paused() {
			if err := probe(ctx, timeout); err == nil || !c.Paused() {
				return err
			}
		}
		if !sleep(ctx, pausedInterval) {
			return ctx.Err()
		}
	}
}

// pauseUntilReady returns the time between two probes of an instance that is not ready, and whose check began age ago.
func (c *Check) pauseUntilReady(age time.Duration) time.Duration {
	if c.Spec.Health.Kind == workload.HealthExec { // these probes can be expensive
		return max(FirstInterval, age/10)
	}
	// The first probe nearly always comes before the server listens, but many servers need only milliseconds more.
	return min(FirstInterval, max(FirstInterval/10, age))
}

func duration(milliseconds uint32, otherwise time.Duration) time.Duration {
	if milliseconds == 0 {
		return otherwise
	}
	return time.Duration(milliseconds) * time.Millisecond
}

func sleep(ctx context.Context, d time.Duration) bool {
	timer := time.NewTimer(d)
	defer timer.Stop()
	select {
	case <-ctx.Done():
		return false
	case <-timer.C:
		return true
	}
}

type probe func(ctx context.Context, timeout time.Duration) error

// probe returns the probe to run, or nil if a running instance counts as ready.
func (c *Check) probe() probe {
	port := c.Spec.Health.Port
	switch c.Spec.Health.Kind {
	case workload.HealthDefault:
		return c.defaultProbe()
	case workload.HealthNone:
		return nil
	case workload.HealthExec:
		return c.execute
	case workload.HealthHTTP:
		return func(ctx context.Context, timeout time.Duration) error { return c.http(ctx, timeout, port) }
	}

	return func(ctx context.Context, timeout time.Duration) error {
		conn, err := c.dial(ctx, timeout, port)
		if err == nil {
			conn.Close()
		}
		return err
	}
}

func (c *Check) dial(ctx context.Context, timeout time.Duration, port uint16) (net.Conn, error) {
	dialer := net.Dialer{Timeout: timeout, KeepAlive: -1}
	return dialer.DialContext(ctx, "tcp", netip.AddrPortFrom(c.target(port), port).String())
}

// target returns the address at which others reach a port of the instance.
func (c *Check) target(number uint16) netip.Addr {
	if c.Own {
		return c.Address
	}

	for _, port := range c.Spec.Ports {
		if port.Address.IsValid() && port.Host == number {
			return Local(port.Address)
		}
	}

	return Local(c.Address)
}

// http requests the path and reads only the status line. Redirects count as ready and are not followed.
func (c *Check) http(ctx context.Context, timeout time.Duration, port uint16) error {
	conn, err := c.dial(ctx, timeout, port)
	if err != nil {
		return err
	}
	defer conn.Close()

	_ = conn.SetDeadline(time.Now().Add(timeout))
	host := netip.AddrPortFrom(c.target(port), port).String()
	request := "GET " + c.Spec.Health.Path + " HTTP/1.1\r\nHost: " + host +
		"\r\nUser-Agent: colloid-health\r\nConnection: close\r\n\r\n"
	if _, err := conn.Write([]byte(request)); err != nil {
		return err
	}

	line, err := bufio.NewReaderSize(conn, responseLineMax).ReadSlice('\n')
	switch {
	case errors.Is(err, io.EOF) && len(line) == 0:
		return errNoAnswer
	case errors.Is(err, io.EOF), errors.Is(err, bufio.ErrBufferFull):
		return errNotHTTP
	case err != nil:
		return err
	}

	return parseStatus(string(line))
}

var (
	errNotHTTP  = errors.New("the response is not HTTP")
	errNoAnswer = errors.New("connection closed without a response")
)

// answerError is an unsuccessful HTTP status.
type answerError int

func (a answerError) Error() string { return fmt.Sprintf("answers %d", int(a)) }

// exitError is the exit code of a failed exec check.
type exitError int

func (e exitError) Error() string { return fmt.Sprintf("exit code %d", int(e)) }

// parseStatus parses an HTTP status line and returns nil for success.
func parseStatus(line string) error {
	version, rest, _ := strings.Cut(strings.TrimRight(line, "\r\n"), " ")
	text, _, _ := strings.Cut(rest, " ")
	code, err := strconv.ParseUint(text, 10, 16) // three digits, no sign
	if !strings.HasPrefix(version, "HTTP/1.") || err != nil || len(text) != 3 {
		return errNotHTTP
	}
	if code < 200 || code > 399 {
		return answerError(code)
	}

	return nil
}

func (c *Check) execute(_ context.Context, timeout time.Duration) error {
	code, err := c.Execute(timeout)
	if err != nil {
		return err
	}
	if code != 0 {
		return exitError(code)
	}
	return nil
}

// Local returns address if it belongs to this host, and loopback otherwise.
func Local(address netip.Addr) netip.Addr {
	address = address.Unmap()
	if address.IsLoopback() {
		return address
	}

	if interfaces, err := net.InterfaceAddrs(); err == nil && address.IsValid() {
		for _, one := range interfaces {
			if prefix, ok := one.(*net.IPNet); ok {
				if own, ok := netip.AddrFromSlice(prefix.IP); ok && own.Unmap() == address {
					return address
				}
			}
		}
	}

	if address.Is6() {
		return netip.IPv6Loopback()
	}

	return netip.AddrFrom4([4]byte{127, 0, 0, 1})
}
