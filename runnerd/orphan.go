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
	"colloid.net/runnerd/record"
	"colloid.net/runnerd/shim"
)

// An orphan is a running shim that the state directory does not record, because the directory was restored or replaced.
// It is adopted if the directory still describes its instance. Otherwise it is stopped, because the cluster would start
// a duplicate.

// orphanAge is longer than a launch takes.
const orphanAge = 30 * time.Second

// alarmsMax limits the number of alarms of one kind. The rest are only logged.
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
				s.tellOrphan(fmt.Sprintf("%s (process %d) is still running after the state directory was replaced, "+
					"and has been adopted",
					name, found.Workload.PID))
				continue
			}
			slog.Error("cannot adopt instance", "instance", name, "error", err)
		}

		s.tellOrphan(fmt.Sprintf("%s (process %d) was running but has no record in the state directory, and has been stopped",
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

const damageHint = "Find out which program or user changed the state directory. A restart of runnerd clears this alarm."

func (s *Supervisor) tellOrphan(text string) {
	slog.Warn(text)
	s.audit.Record(audit.Source{}, "orphan", text)
	if len(s.alarms) < alarmsMax {
		s.alarms = append(s.alarms, api.AlarmStateDamaged.Critical(text, damageHint).ForItem("runnerd"))
	}
}

// keepRecords rewrites deleted records, so that the next runnerd can adopt running instances.
func (s *Supervisor) keepRecords() {
	if s.verifying {
		return
	}

	var all []instanceFiles
	for _, i := range s.instances {
		if i.phase == phaseRunning && shim.IsStopping(i.directory) { // on a slow disk, that record may come after the adoption
			s.resumeStop(i)
		}
		if i.ownsDirectory {
			all = append(all, instanceFiles{id: i.id, run: s.runOf(i), state: i.record(), isRunning: i.phase == phaseRunning})
		}
	}

	s.verifying = true
	s.writer.Add(func() {
		restored := s.restoreRecords(all)
		s.post(func() { s.recordsRestored(restored) })
	})
	s.options.Process.Repair()
}

// instanceFiles is the content that an instance's directory should hold.
type instanceFiles struct {
	id        InstanceID
	run       backend.Run
	state     record.Record
	isRunning bool
}

// restoreRecords runs on the writer, and returns the instances whose files were missing. The next call retries a failure.
func (s *Supervisor) restoreRecords(all []instanceFiles) (restored []InstanceID) {
	for _, name := range []string{instancesDirName, trashDirName} {
		_ = os.MkdirAll(filepath.Join(s.options.Directory, name), backend.DirectoryMode)
	}

	for _, files := range all {
		if files.areComplete() {
			continue
		}
		if s.writer.Failure(files.path(fileState)) != nil && exists(files.run.Directory) {
			continue // a full disk prevented the first write, which the writer retries
		}
		if err := files.restore(); err != nil {
			s.failures.Post("cannot restore the deleted record of an instance: "+err.Error(),
				"Repair runnerd's state directory before runnerd restarts, because it would then stop that instance.")
			continue
		}

		restored = append(restored, files.id)
	}

	return restored
}

func (s *Supervisor) recordsRestored(restored []InstanceID) {
	s.verifying = false
	if len(restored) == 0 {
		return
	}

	for _, id := range restored {
		if i := s.instances[id]; i != nil {
			s.write(i) // it may have changed meanwhile
		}
	}

	text := fmt.Sprintf("instance records were deleted from %s while runnerd was running; restored %d",
		s.options.Directory, len(restored))
	slog.Warn(text)
	s.audit.Record(audit.Source{}, "records", text)
	if len(s.alarms) < alarmsMax {
		s.alarms = append(s.alarms, api.AlarmStateDamaged.Critical(text, damageHint).ForItem("runnerd"))
	}

	s.relist()
}

func (f instanceFiles) path(name string) string { return filepath.Join(f.run.Directory, name) }

func (f instanceFiles) areComplete() bool {
	names := []string{fileState}
	if f.isRunning {
		names = append(names, shim.FileRun, shim.FileShim)
	}
	return !slices.ContainsFunc(names, func(name string) bool { return !exists(f.path(name)) })
}

// exists returns false only if path is certainly absent.
func exists(path string) bool {
	_, err := os.Lstat(path)
	return !os.IsNotExist(err)
}

func (f instanceFiles) restore() error {
	if err := os.MkdirAll(f.run.Directory, backend.DirectoryMode); err != nil {
		return err
	}
	if err := record.Keep(f.path(fileState), f.state); err != nil {
		return err
	}
	if f.isRunning {
		return shim.Restore(f.run.Directory, f.run.Process, f.run.Shim)
	}

	return nil
}
