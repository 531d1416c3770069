package main

import (
	"context"
	"errors"
	"path/filepath"
	"slices"
	"time"

	"colloid.net/ipc/api"
	"colloid.net/test/cluster"
)

// measureApply measures the median time from invoking "colloid apply" until status reports all replicas of a new
// workload ready.
func measureApply(ctx context.Context) (err error) {
	c, err := startAppliance(ctx)
	if err != nil {
		return err
	}
	defer func() { err = errors.Join(err, c.Close()) }()

	cell := c.Cells[0]
	var times []float64
	for range *rounds {
		if _, err := cell.Command(ctx, "delete", applianceKey); err != nil {
			return err
		}

		if err := awaitStatus(ctx, cell, func(s *api.Status) bool {
			return !slices.ContainsFunc(s.Cells, func(c api.CellInfo) bool { return c.Instances > 0 })
		}); err != nil {
			return err
		}

		pause(ctx, time.Second)
		began := time.Now()
		if _, err := cell.Command(ctx, "apply", "-f", filepath.Join(c.Directory, "hello.colloid")); err != nil {
			return err
		}

		if err := awaitStatus(ctx, cell, func(s *api.Status) bool {
			return len(s.Workloads) == 1 && s.Workloads[0].Ready == applianceReplicas
		}); err != nil {
			return err
		}

		times = append(times, time.Since(began).Seconds())
	}

	bench("apply_to_ready_s", quantile(times, 0.5))
	return nil
}

// awaitStatus polls often enough to time an operation of a few hundred milliseconds.
func awaitStatus(ctx context.Context, cell *cluster.Cell, done func(*api.Status) bool) error {
	ctx, cancel := context.WithTimeout(ctx, applianceLimit)
	defer cancel()

	for ctx.Err() == nil {
		if status, err := cell.Status(ctx); err != nil || done(status) {
			return err
		}
		pause(ctx, 10*time.Millisecond)
	}

	return ctx.Err()
}
