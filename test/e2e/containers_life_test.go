package e2e

import (
	"context"
	"errors"
	"fmt"
	"math/bits"
	"os"
	"slices"
	"strings"
	"testing"
	"time"

	"colloid.net/internal/testenv"
	"colloid.net/ipc/api"
	"colloid.net/test/cluster"
	"golang.org/x/sys/unix"
)

// Three web servers keep serving while every daemon is killed. Draining moves a replica first, and deleting the
// workload releases its resources.
// Covers: F134.
func TestContainersServeAndOutliveTheDaemons(t *testing.T) {
	testenv.Gate(t)
	t.Parallel()
	c := startContainers(t, nil)
	c.published = true
	c.push("web:1", "one", nil)
	c.run(c.Cells[0], 0, "apply", "-f", c.webFile(c.in("web:1"), 3))

	before := pids(c.serve(3, "one"))
	for _, programs := range [][]string{{"runnerd"}, {"meshd"}, {"runnerd", "meshd", "colloid"}} {
		for _, cell := range c.Cells {
			for _, program := range programs {
				endProgram(t, cell, program, unix.SIGKILL)
			}
		}
		c.waitLong("the cells to be active", func(ctx context.Context) error { return active(ctx, c.Cells) })
		same(t, fmt.Sprintf("copies after the death of %v", programs), before, pids(c.serve(3, "one")))
	}

	c.run(c.Cells[0], 0, "apply", "-f", c.webFile(c.in("web:1"), 2))
	holders := c.serve(2, "one")
	left, stays := holders[0].cell, holders[1]
	status, err := left.Status(t.Context())
	if err != nil {
		t.Fatal(err)
	}

	began := time.Now()
	t.Log(c.run(stays.cell, 0, "cells", "drain", status.Cell.ID, "--timeout", "50s"))
	t.Logf("drained in %v", time.Since(began).Round(10*time.Millisecond))
	for _, i := range c.serve(2, "one") {
		if i.cell == left {
			t.Errorf("an instance runs on %s, which is drained", left.Name)
		}
		if i.cell == stays.cell && i.instance.PID != stays.instance.PID {
			t.Errorf("the instance on %s was restarted", stays.cell.Name)
		}
	}

	c.run(stays.cell, 0, "cells", "uncordon", status.Cell.ID)
	c.run(c.Cells[1], 0, "apply", "-f", c.webFile(c.in("web:1"), 3))
	c.serve(3, "one")

	c.run(c.Cells[2], 0, "delete", "web")
	for _, cell := range c.Cells {
		c.waitLong("nothing to be left of the instances on "+cell.Name, func(context.Context) error { return c.nothingRuns(cell) })
	}
}

// nothingRuns checks for leftover mounts, directories and processes.
func (c *containers) nothingRuns(cell *cluster.Cell) error {
	for _, name := range []string{"images/roots", "instances"} {
		entries, err := os.ReadDir(cell.Directory + "/runnerd/" + name)
		if err != nil {
			return err
		}
		if len(entries) > 0 {
			return fmt.Errorf("%s holds %v", name, entries)
		}
	}

	if mounts := cluster.MountsBelow(cell.Directory + "/runnerd/images"); len(mounts) > 0 {
		return fmt.Errorf("mounted: %v", mounts)
	}

	for _, id := range cell.Processes() {
		line, err := os.ReadFile(fmt.Sprintf("/proc/%d/cmdline", id))
		if err == nil && strings.Contains(string(line), "httpd") {
			return fmt.Errorf("process %d still runs", id)
		}
	}

	return nil
}

// Status reports OOM kills and crash backoff, and other containers are unaffected.
// Covers: F141.
func TestMemoryAndCrashLoopsAreShown(t *testing.T) {
	testenv.Full(t)
	t.Parallel()
	c := startContainers(t, nil)
	c.push("web:1", "one", nil)

	eater := `spread eater {
	image %[1]s
	mem 32mb
	health exec true interval=1s
	args sh -c "sleep 1; exec dd if=/dev/zero of=/dev/null bs=200M"
}
spread crash {
	image %[1]s
	health exec true interval=1s
	args sh -c "exit 7"
}
`

	c.run(c.Cells[0], 0, "apply", "-f", c.webFile(c.in("web:1"), 1))
	quiet := pids(c.serve(1, "one"))
	began := time.Now()
	c.run(c.Cells[0], 0, "apply", "-f", c.file(fmt.Sprintf(eater, c.in("web:1"))))
	watcher := c.Cells[1] // not necessarily the cell that runs the containers

	c.waitLong("status to say why", func(ctx context.Context) error {
		text, err := statusText(ctx, watcher)
		for _, words := range []string{"memory limit of 32 MiB", "exited with code 7"} {
			if err == nil && !strings.Contains(text, words) {
				err = fmt.Errorf("the output does not contain %q:\n%s", words, text)
			}
		}
		return err
	})

	t.Log(statusText(t.Context(), watcher))
	await := func(key, what string, match func(api.InstanceInfo) bool) {
		c.waitLong(what, func(ctx context.Context) error {
			all, err := c.copiesOf(ctx, key)
			if err == nil && !slices.ContainsFunc(all, func(i copyOf) bool { return match(i.instance) }) {
				err = errors.New(describeCopies(all))
			}
			return err
		})
	}

	await("spread.eater", "the OOM kills to be counted", func(i api.InstanceInfo) bool { return i.OOMKills > 0 })
	if long() {
		time.Sleep(5 * time.Minute)
	}

	await("spread.crash", "three restarts", func(i api.InstanceInfo) bool {
		// The delay at least doubles from 1 s, and a restart is counted when it is scheduled.
		if elapsed := time.Since(began); int(i.Restarts) > 1+bits.Len(uint(elapsed/time.Second)) {
			t.Fatalf("%d restarts in %v: the restarts do not back off", i.Restarts, elapsed)
		}
		return i.Restarts >= 3
	})

	same(t, "the copy beside them", quiet, pids(c.serve(1, "one")))
}

// Two hosts deny an image, so it runs on the third and explain shows why. A policy change lets replicas start.
// Covers: D2.
func TestDeniedImageMovesElsewhere(t *testing.T) {
	testenv.Gate(t)
	testenv.Guards(t, testenv.Security)
	t.Parallel()
	c := startContainers(t, func(registry string, cell int) string {
		return []string{"containers none\n", "image_deny " + registry + "/web*\n", ""}[cell]
	})
	c.push("web:1", "one", nil)
	c.run(c.Cells[2], 0, "apply", "-f", c.webFile(c.in("web:1"), 1))
	if only := c.serve(1, "one"); only[0].cell != c.Cells[2] {
		t.Errorf("it runs on %s", only[0].cell.Name)
	}

	c.run(c.Cells[2], 0, "apply", "-f", c.webFile(c.in("web:1"), 3))
	for _, cell := range c.Cells {
		c.waitLong("the reasons on "+cell.Name, func(ctx context.Context) error {
			text, err := cell.Command(ctx, "explain", "web")
			for _, words := range []string{"runtime oci not offered", "image_deny"} {
				if err == nil && !strings.Contains(text, words) {
					err = fmt.Errorf("explain does not contain %q:\n%s", words, text)
				}
			}
			return err
		})
	}

	t.Log(c.run(c.Cells[0], 0, "explain", "web"))
	for cell := range 2 {
		if err := c.WritePolicy(cell, c.basicPolicy(c.Cluster)); err != nil {
			t.Fatal(err)
		}
	}

	c.serve(3, "one")
}
