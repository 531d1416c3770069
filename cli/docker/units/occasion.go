// Package units asks systemd about the units that call docker: why one runs now, and which of them run Docker Compose.
package units

import (
	"context"
	"os"
	"os/exec"
	"strconv"
	"strings"
	"time"
)

// Occasion is the reason why a unit calls docker.
type Occasion int

// All occasions but Deliberate are automatic. They concern only this host, although the project may run on others.
const (
	Deliberate Occasion = iota // nothing suggests that the call follows the host or Docker
	Restart                    // the host is starting, or Docker is starting or stopping
	Shutdown
)

// settleTime is how long after Docker's start or stop the calls of the units that depend on it may still arrive.
const settleTime = 2 * time.Minute

// askTimeout bounds the questions to systemd, which must not hold up a shutdown.
const askTimeout = 20 * time.Second

// IsCaller reports whether the process belongs to a unit.
func IsCaller(getenv func(string) string) bool { return getenv("INVOCATION_ID") != "" && hasSystemd() }

func hasSystemd() bool {
	_, err := os.Stat("/run/systemd/system") // see sd_booted(3)
	return err == nil
}

// Now returns the occasion of this process.
func Now(ctx context.Context, getenv func(string) string) Occasion {
	if !IsCaller(getenv) {
		return Deliberate
	}

	ctx, cancel := context.WithTimeout(ctx, askTimeout)
	defer cancel()

	// Docker comes first, because the job that stops it may end at any moment.
	docker, dockerErr := exec.CommandContext(ctx, "systemctl", "show",
		"--property=Job,ActiveEnterTimestampMonotonic,ActiveExitTimestampMonotonic", "docker.service", "snap.docker.dockerd.service").Output()
	system, systemErr := exec.CommandContext(ctx, "systemctl", "show", "--property=SystemState").Output()

	// An account other than root asks through D-Bus, which a shutdown stops.
	if dockerErr != nil || systemErr != nil {
		return Shutdown
	}
	return occasionOf(string(system)+string(docker), sinceBoot())
}

// occasionOf judges the properties of systemd and of Docker's service. now is on the clock of their timestamps.
func occasionOf(properties string, now time.Duration) Occasion {
	occasion := Deliberate
	for line := range strings.Lines(properties) {
		name, value, _ := strings.Cut(strings.TrimSpace(line), "=")
		number, _ := strconv.ParseInt(value, 10, 64) // a missing job or time is empty or 0

		isRecent := number > 0 && now-time.Duration(number)*time.Microsecond < settleTime
		switch {
		case name == "SystemState" && value == "stopping":
			return Shutdown
		case name == "SystemState" && (value == "initializing" || value == "starting"),
			name == "Job" && number > 0,
			strings.HasSuffix(name, "TimestampMonotonic") && isRecent:
			occasion = Restart
		}
	}
	return occasion
}
