package runnerd

import (
	"fmt"
	"log/slog"
	"os"
	"path/filepath"
	"slices"
	"sync"
	"time"

	"colloid.net/internal/audit"
	"colloid.net/ipc/api"
	"colloid.net/runnerd/backend"
	"colloid.net/runnerd/shim"
)

// An orphan is a running shim that the state directory does not record, because the directory was restored or replaced.
// It is adopted if the directory still describes its instance. Otherwise it is stopped, because the cluster would start
// a duplicate.

// orphanAge is longer than a launch takes.
const orphanAge = 30 * time.Second

// alarmsMax limits the number of orphan alarms. The rest are only logged.
const alarmsMax = 8

// reclaimOrphans records or stops each orphan. It runs before anything is adopted or started.
func (s *Supervisor) reclaimOrphans() {
	var stops sync.WaitGroup
	for _, found := range shim.FindAll(filepath.Join(s.options.Directory, instancesDirName)) {
		name := filepath.Base(found.Directory)
		run := backend.LoadProcess(filepath.Join(found.Directory, shim.FileRun))
		watcher := backend.LoadProcess(filepath.Join(found.Directory, shim.FileShim))

		// The directory records this shim, and also its workload unless none is running.
		if watcher == found.Shim && (run == found.Workload || found.Workload.PID == 0) {
			continue // not an orphan
		}
		if shim.Locked(found.Directory) && found.Shim.Age() < orphanAge {
			continue // just started, and not recorded yet
		}

		if found.Workload.PID == 0 { // an idle shim would block its successor
			slog.Info("stopping a shim without a workload", "instance", name, "pid", found.Shim.PID)
			stops.Go(func() { backend.StopOrphan(found) })
			continue
		}

		isDuplicate := watcher != found.Shim && watcher.Alive() && run.Alive() // another shim runs this instance
		if !isDuplicate && hasValidRecord(found.Directory) {
			err := shim.Restore(found.Directory, found.Workload, found.Shim)
			if err == nil {
				s.tellOrphan(fmt.Sprintf("%s (process %d) is still running after the state directory was replaced: adopted",
					name, found.Workload.PID))
				continue
			}
			slog.Error("cannot adopt instance", "instance", name, "error", err)
		}

		s.tellOrphan(fmt.Sprintf("%s (process %d) is running but has no record in the state directory: stopped",
			name, found.Workload.PID))
		stops.Go(func() { backend.StopOrphan(found) })
	}

	stops.Wait()
}

// hasValidRecord reports whether directory has a valid instance record from this boot.
func hasValidRecord(directory string) bool {
	id, ok := backend.ParseInstanceID(filepath.Base(directory))
	if !ok {
		return false
	}
	_, isThisBoot, err := loadInstance(directory, id)
	return err == nil && isThisBoot
}

const damageHint = "find out who changed the state directory; restarting runnerd clears this alarm"

func (s *Supervisor) tellOrphan(text string) {
	slog.Warn(text)
	s.audit.Record(audit.Source{}, "orphan", text)
	if len(s.alarms) < alarmsMax {
		s.alarms = append(s.alarms, api.AlarmStateDamaged.Critical(text, damageHint).ForItem("runnerd"))
	}
}

// keepRecords rewrites deleted records, so that the next runnerd can adopt running instances.
func (s *Supervisor) keepRecords() {
	for _, name := range []string{instancesDirName, trashDirName} {
		_ = os.MkdirAll(filepath.Join(s.options.Directory, name), backend.DirectoryMode)
	}

	s.options.Process.Repair()
	lost := 0
	for _, i := range s.instances {
		if i.directory == "" || i.phase == phaseDenied || i.recorded() {
			continue
		}
		if _, failed := s.unwritten.instances[i.id]; failed && exists(i.directory) {
			continue // a full disk prevented the first write, which writeAgain retries
		}
		if err := i.recordAgain(); err != nil {
			slog.Error("cannot restore the instance record", "instance", i.id, "workload", i.key, "error", err)
			continue
		}

		lost++
	}

	if lost == 0 {
		return
	}

	text := fmt.Sprintf("instance records were deleted from %s while runnerd was running; restored %d",
		s.options.Directory, lost)
	slog.Warn(text)
	s.audit.Record(audit.Source{}, "records", text)
	if len(s.alarms) < alarmsMax {
		s.alarms = append(s.alarms, api.AlarmStateDamaged.Critical(text, damageHint).ForItem("runnerd"))
	}

	s.relist()
}

func (i *instance) recorded() bool {
	names := []string{fileState}
	if i.phase == phaseRunning {
		names = append(names, shim.FileRun, shim.FileShim)
	}
	return !slices.ContainsFunc(names, func(name string) bool { return !exists(i.path(name)) })
}

// exists returns false only if path is certainly absent.
func exists(path string) bool {
	_, err := os.Lstat(path)
	return !os.IsNotExist(err)
}

func (i *instance) recordAgain() error {
	if err := os.MkdirAll(i.directory, backend.DirectoryMode); err != nil {
		return err
	}
	if err := i.save(); err != nil {
		return err
	}
	if i.phase == phaseRunning {
		return shim.Restore(i.directory, i.process, i.shim)
	}

	return nil
}
