package runnerd

import (
	"cmp"
	"time"

	"colloid.net/internal/diskbudget"
	"colloid.net/ipc/attach"
	"colloid.net/runnerd/logs"
)

// recorder stores usage samples, and removes old samples and logs. It belongs to the supervisor goroutine.
type recorder struct {
	last   time.Time
	isBusy bool
	memory memoryWatch
}

// check starts the work that is due.
func (r *recorder) check(s *Supervisor) {
	// All cells sample at the start of each minute, so that their samples can be added up.
	minute := time.Now().Truncate(attach.UsageInterval)
	if r.isBusy || minute.Equal(r.last) {
		return
	}

	r.isBusy = true
	r.last = minute

	var instances []string
	for _, i := range s.instances {
		if i.directory != "" {
			instances = append(instances, i.directory)
		}
	}

	state, retention := s.options.Directory, cmp.Or(s.policy.LogRetention, logs.RetentionDefault)
	s.work.Go(func() {
		defer s.post(func() { r.isBusy = false })

		isTight := func() bool {
			disk, err := diskbudget.Measure(state)
			return err == nil && disk.Room(diskbudget.Logs) < 0
		}
		logs.Prune(state, instances, time.Now().Add(-retention), isTight)
		logs.PruneSamples(state, time.Now(), isTight)

		usage, host := s.access.Usage(), s.options.Groups.HostMemory()
		s.post(func() {
			if r.memory.observe(host, s.total.MemoryMiB, usage) {
				s.relist()
			}
		})
		logs.AppendSample(state, usage)
	})
}
