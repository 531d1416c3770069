package link

import (
	"errors"
	"slices"
	"strings"
	"time"

	"colloid.net/cli/client"
	"colloid.net/cli/docker/units"
	"colloid.net/cli/exit"
	"colloid.net/ipc/api"
)

// A unit that starts and stops a project with its host was written for Docker, where the project had no other host. The calls that
// systemd makes by itself must therefore neither stop the project, nor undo what has been deployed from elsewhere.

const (
	// automaticTimeout bounds all waits of an automatic call, because a boot waits for that call.
	automaticTimeout = 5 * time.Minute
	retryInterval    = 250 * time.Millisecond
)

// unlessAutomatic runs a step that ends containers, unless the call is automatic.
type unlessAutomatic struct {
	step
	command, project string
}

// noticeSignals make a server reload its files or reopen its logs, as after logrotate's run at a boot. They end no container.
var noticeSignals = strings.Fields("HUP USR1 USR2 WINCH 1 10 12 28")

// sparing wraps the step of a command in unlessAutomatic, if that command ends containers of a project.
func sparing(s step, command, signal, project string) step {
	isNotice := slices.Contains(noticeSignals, strings.TrimPrefix(strings.ToUpper(signal), "SIG"))
	if units.EndsContainers(command) && !isNotice {
		return unlessAutomatic{s, command, project}
	}
	return s
}

func (s unlessAutomatic) run(r *runner) error {
	if r.occasion() == units.Deliberate {
		return s.step.run(r)
	}

	r.app().Talk("colloid: this %s does nothing, because systemd has called it while the host or Docker stops or starts\n"+
		"  Project %s has moved to Colloid, and keeps running. To stop it on all hosts, run `docker compose stop` yourself.", s.command, s.project)
	return nil
}

// awaitColloid lets an automatic call wait until the host's cell has started. No unit from before the move is ordered after it.
func (r *runner) awaitColloid() error {
	if !units.IsCaller(r.Variable) {
		return nil
	}

	hasAnnounced := false
	return client.Poll(r.ctx, retryInterval, func() (bool, error) {
		// The command itself reports a cell that does not answer.
		if !r.isColloidStarting() || r.occasion() != units.Restart || time.Now().After(r.deadline) {
			return true, nil
		}

		if !hasAnnounced {
			hasAnnounced = true
			r.app().Talk("colloid: waiting for Colloid to start")
		}
		return false, nil
	})
}

func (r *runner) isColloidStarting() (isBooting bool) {
	err := r.with(func(s *client.Session) error {
		status, err := s.Status()
		isBooting = err != nil || status.Cell.State == api.PhaseBooting
		return nil
	})

	failure, hasFailed := errors.AsType[*exit.Error](err)
	return isBooting || (hasFailed && failure.Code == exit.Unreachable)
}
