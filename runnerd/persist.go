package runnerd

import (
	"errors"
	"fmt"
	"log/slog"

	"colloid.net/internal/audit"
	"colloid.net/ipc/api"
	"golang.org/x/sys/unix"
)

// unwritten tracks state that could not be saved, usually because the disk is full. Instances keep running, but a
// restarted runnerd would have stale state, so it raises an alarm. Only the supervisor goroutine accesses it.
type unwritten struct {
	instances map[InstanceID]struct{} // their last state is not on the disk
	reason    error                   // last write error
	audit     bool                    // audit log writes are failing
	told      bool                    // the alarm is raised
}

// write saves an instance's state, or records the failure for a retry.
func (s *Supervisor) write(i *instance) {
	err := i.save()
	if err == nil {
		delete(s.unwritten.instances, i.id)
		return
	}
	if _, known := s.unwritten.instances[i.id]; !known {
		slog.Error("cannot save the instance record", "instance", i.id, "workload", i.key, "error", err)
	}
	if s.unwritten.instances == nil {
		s.unwritten.instances = make(map[InstanceID]struct{})
	}

	s.unwritten.instances[i.id], s.unwritten.reason = struct{}{}, err
	s.tellUnwritten()
}

// writeAgain retries failed writes and clears the alarm once all succeed.
func (s *Supervisor) writeAgain() {
	for id := range s.unwritten.instances {
		i := s.instances[id]
		if i == nil || i.directory == "" || i.save() == nil {
			delete(s.unwritten.instances, id)
		}
	}

	// This entry both marks the gap in the audit log and tests whether the log is writable again.
	if s.audit.Err() != nil {
		s.audit.Record(audit.Source{}, "audit", "lines before this one may be missing: "+s.audit.Err().Error())
	}

	s.unwritten.audit = s.audit.Err() != nil
	if s.unwritten.audit {
		s.unwritten.reason = s.audit.Err()
	}

	s.tellUnwritten()
}

// tellUnwritten sends a new Hello when the alarm is raised or cleared.
func (s *Supervisor) tellUnwritten() {
	failing := len(s.unwritten.instances) > 0 || s.unwritten.audit
	if failing == s.unwritten.told {
		return
	}

	s.unwritten.told = failing
	if !failing {
		slog.Info("the state directory is writable again")
	}
	if s.session != nil {
		s.session.hello = true
		s.relist()
	}
}

// alarms returns the alarm about the failed writes, if there is one.
func (u *unwritten) alarms(directory string) []api.Alarm {
	if !u.told {
		return nil
	}

	// A common cause is shown without the name of the file that happened to fail last.
	reason := u.reason
	for _, cause := range []error{unix.ENOSPC, unix.EDQUOT, unix.EROFS} {
		if errors.Is(reason, cause) {
			reason = cause
		}
	}

	return []api.Alarm{api.AlarmStateUnwritable.Critical(fmt.Sprintf("cannot write to %s: %v", directory, reason),
		"instances keep running, but runnerd would lose track of them after a restart: free disk space")}
}
