package runnerd

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"time"

	"golang.org/x/sys/unix"

	"colloid.net/internal/audit"
	"colloid.net/internal/background"
	"colloid.net/ipc/api"
	"colloid.net/runnerd/backend"
	"colloid.net/runnerd/record"
)

// write saves an instance's state in the background. The state survives a restart of runnerd, but not a reboot.
func (s *Supervisor) write(i *instance) {
	if !i.ownsDirectory {
		return
	}

	path, state := i.path(fileState), i.record()
	s.writer.Put(path, func() error { return record.Keep(path, state) })
}

// awaitRecord waits until a launch may change the host: the previous run is cleaned up, and the instance's record and audit
// entry are written. A write that fails raises an alarm, but stops no launch.
func (s *Supervisor) awaitRecord(ctx context.Context, job *backend.Job) error {
	directory, progress := job.Config.Directory, job.Progress
	err := awaitHost(ctx, s.cleanups.Done(directory), func() error {
		progress("waiting for the clean-up of its previous run")
		return s.checkCleanup(directory)
	})
	if err != nil {
		return err
	}

	var failure error
	isOpen := s.do(func() {
		i := s.instances[job.ID]
		if ctx.Err() != nil || i.ownsDirectory {
			return
		}

		i.ownsDirectory = true
		s.writer.Add(func() { failure = makeDirectory(directory, job.Permit.User.UID, job.Permit.User.GID) })
		s.write(i)
	})
	if !isOpen {
		return context.Canceled
	}

	err = awaitHost(ctx, s.writer.Flushed(), func() error {
		progress("waiting for the host's disk")
		return denyFor(s.writer.Stalled(s.options.Timing.DenyAfter))
	})
	if err != nil {
		return err
	}
	if failure != nil {
		return backend.Denial{Err: fmt.Errorf("cannot create the instance directory: %w", failure)}
	}

	return nil
}

// awaitHost waits until done is closed. Meanwhile it calls check every second, and gives up if that fails.
func awaitHost(ctx context.Context, done <-chan struct{}, check func() error) error {
	for {
		select {
		case <-done:
			return ctx.Err()
		case <-ctx.Done():
			return ctx.Err()
		case <-time.After(time.Second):
		}

		if err := check(); err != nil {
			return err
		}
	}
}

// checkCleanup returns a denial if a launch should no longer wait for the clean-up of an instance's directory.
func (s *Supervisor) checkCleanup(directory string) error {
	return denyFor(s.cleanups.Overdue(directory, s.options.Timing.DenyAfter))
}

// denyFor turns an obstacle on this host into a denial, so that another host can run the workload. obstacle may be nil.
func denyFor(obstacle error) error {
	if obstacle == nil {
		return nil
	}
	return backend.Denial{Err: obstacle}
}

// checkTrouble updates the alarms about the background work. When one of them ends, meshd asks again for the instances
// that were denied.
func (s *Supervisor) checkTrouble() {
	// This entry both marks the gap in the audit log and tests whether the log is writable again.
	auditErr := s.audit.Err()
	if auditErr != nil && s.writer.Admit() == nil {
		s.audit.Record(audit.Source{}, "audit", "lines before this one may be missing: "+auditErr.Error())
	}

	var alarms []api.Alarm
	if err := cmp.Or(s.writer.Err(), auditErr); err != nil {
		alarms = append(alarms, unwritableAlarm(s.options.Directory, err))
	}
	if err := s.cleanups.Err(s.options.Timing.AlarmAfter); err != nil {
		alarms = append(alarms, api.AlarmCleanupFailing.Warning(err.Error(),
			"Fix that cause on the host. Colloid keeps trying to clean up.").ForItem("runnerd"))
	}

	for _, failure := range s.failures.List() {
		alarms = append(alarms, api.AlarmRunnerDegraded.Warning(failure.Text, failure.Hint))
	}

	alarms = append(alarms, s.pathAlarms()...)
	alarms = append(alarms, s.leftLayerAlarms()...)
	alarms = append(alarms, s.fileAlarms...)
	alarms = append(alarms, s.diskFillers.alarms(time.Now())...)
	if sameAlarms(alarms, s.trouble) {
		return
	}

	if len(alarms) < len(s.trouble) {
		s.forgetDenials()
	}
	s.trouble = alarms
	s.relist()
}

func unwritableAlarm(directory string, reason error) api.Alarm {
	// A common cause is shown without the name of the file that happened to fail last.
	for _, cause := range []error{unix.ENOSPC, unix.EDQUOT, unix.EROFS} {
		if errors.Is(reason, cause) {
			reason = cause
		}
	}

	hint := "Free some space, or repair the disk. The instances keep running, but runnerd would lose track of them if it restarted."
	if errors.Is(reason, background.ErrStalled) {
		hint = "Check that disk. The instances keep running and can be stopped, but no instance can start on this host."
	}

	return api.AlarmStateUnwritable.Critical(fmt.Sprintf("cannot write to %s: %v", directory, reason), hint)
}
