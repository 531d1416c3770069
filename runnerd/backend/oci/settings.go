package oci

import (
	"cmp"
	"fmt"
	"math"
	"path/filepath"
	"slices"
	"strings"
	"time"

	"golang.org/x/sys/unix"

	"colloid.net/internal/workload"
	"colloid.net/runnerd/backend"
	"colloid.net/runnerd/image/manifest"
	"colloid.net/runnerd/record"
	"colloid.net/runnerd/sandbox"
)

func stopSignal(j *backend.Job) int {
	return int(cmp.Or(j.Spec.StopSignal, workload.SignalNumber(j.Image.StopSignal)))
}

// capabilities returns the bounding set. As in Docker, cap_add wins over cap_drop.
func capabilities(c *workload.Container) []string {
	return append(slices.DeleteFunc(slices.Clone(sandbox.DefaultCapabilities), func(name string) bool {
		return slices.Contains(c.CapDrop, name) || slices.Contains(c.CapDrop, "ALL")
	}), c.CapAdd...)
}

// checkUlimits rejects limits above runnerd's own, which the host's administrator chose.
func checkUlimits(limits []workload.Ulimit) error {
	for _, u := range limits {
		var own unix.Rlimit
		if unix.Getrlimit(u.Resource(), &own) == nil && u.Hard > own.Max {
			return fmt.Errorf("ulimit %s exceeds runnerd's hard limit of %d: lower it, or raise Limit%s= in runnerd's unit",
				u.Name, own.Max, strings.ToUpper(u.Name))
		}
	}
	return nil
}

// saveHealth records the image's health check, with Docker's defaults, so that it survives a restart of runnerd.
func saveHealth(r record.Record, h manifest.Healthcheck) {
	switch {
	case len(h.Test) < 2:
		return
	case h.Test[0] == "CMD":
		r["health"] = h.Test[1:]
	case h.Test[0] == "CMD-SHELL":
		r["health"] = []string{"/bin/sh", "-c", strings.Join(h.Test[1:], " ")}
	}

	bounded := func(d time.Duration) int64 { return min(max(d, 100*time.Millisecond), time.Hour).Milliseconds() }
	r.SetInt("health_interval", bounded(cmp.Or(h.Interval, 30*time.Second)))
	r.SetInt("health_timeout", bounded(cmp.Or(h.Timeout, 30*time.Second)))
	r.SetInt("health_start", bounded(h.StartPeriod))
	r.SetInt("health_failures", int64(min(max(h.Retries, 0), math.MaxUint8)))
}

// WithImageHealth returns spec with the HEALTHCHECK of the container in directory, unless spec has its own check.
// Timing options of the spec override those of the image.
func WithImageHealth(spec *workload.Spec, directory string) *workload.Spec {
	r, _ := record.Load(filepath.Join(directory, fileContainer))
	if spec.Health.Kind != workload.HealthDefault || len(r["health"]) == 0 {
		return spec
	}

	merged := *spec
	h := &merged.Health
	h.Kind, h.Command = workload.HealthExec, r["health"]
	h.IntervalMillisecond = cmp.Or(h.IntervalMillisecond, uint32(r.Uint("health_interval")))
	h.TimeoutMillisecond = cmp.Or(h.TimeoutMillisecond, uint32(r.Uint("health_timeout")))
	h.StartPeriodMillisecond = cmp.Or(h.StartPeriodMillisecond, uint32(r.Uint("health_start")))
	h.FailuresMax = cmp.Or(h.FailuresMax, uint8(r.Uint("health_failures")))
	return &merged
}

// ImageStartTime returns how long Docker would wait for the first success of an image's HEALTHCHECK, or 0 if that is not in
// force. merged is the result of WithImageHealth for spec.
func ImageStartTime(spec, merged *workload.Spec) time.Duration {
	if merged.Health.Kind == spec.Health.Kind {
		return 0
	}
	return merged.Health.DockerRetryTime() + time.Duration(merged.Health.StartPeriodMillisecond)*time.Millisecond
}
