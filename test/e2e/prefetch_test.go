package e2e

import (
	"context"
	"crypto/sha256"
	"fmt"
	"net/http"
	"os"
	"slices"
	"strings"
	"testing"
	"time"

	"golang.org/x/sys/unix"

	"colloid.net/internal/testenv"
	"colloid.net/test/cluster"
)

// failoverCandidate waits for a cell to report that it is a workload's failover candidate, in the given state.
func (f *fixture) failoverCandidate(name, state string) (cell *cluster.Cell) {
	f.t.Helper()
	f.wait("a failover candidate in state "+state, func(ctx context.Context) error {
		var said strings.Builder
		for _, cell = range f.Running() {
			text, err := cell.Command(ctx, "explain", name)
			if err != nil || strings.Contains(text, "; failover candidate, "+state) {
				return err
			}
			said.WriteString(text)
		}

		return fmt.Errorf("none does:\n%s", said.String())
	})

	return cell
}

// The failover candidate has prefetched the image, so it needs neither the registry nor peers.
func TestFailoverWithoutRegistry(t *testing.T) {
	testenv.Full(t)
	t.Parallel()
	c := startContainers(t, func(string, int) string { return "share_images none\n" })
	c.push("web:1", "one", nil)
	c.run(c.Cells[0], 0, "apply", "-f", c.webFile(c.in("web:1"), 2))
	before := c.serve(2, "one")

	third := c.failoverCandidate("web", "prepared")
	for _, i := range before {
		if i.cell == third {
			t.Errorf("%s is the failover candidate but runs an instance", third.Name)
		}
	}

	c.registry.Wrap(unreachable)
	asked, began := len(c.registry.Requests()), time.Now()
	if err := before[0].cell.Kill(); err != nil {
		t.Fatal(err)
	}

	after := c.serve(2, "one")
	if !slices.ContainsFunc(after, func(i copyOf) bool { return i.cell == third }) {
		t.Errorf("%s was the failover candidate, but the instances are %s", third.Name, describeCopies(after))
	}
	if got := c.registry.Requests()[asked:]; len(got) > 0 {
		t.Errorf("the registry was asked: %v", got)
	}

	t.Logf("both answer %v after the death", time.Since(began).Round(10*time.Millisecond))
}

// updateWaits waits until a cell reports why an update is blocked.
func (c *containers) updateWaits(words ...string) {
	c.t.Helper()
	c.waitLong("the reason why the update waits", func(ctx context.Context) error {
		var said strings.Builder
		for _, cell := range c.Cells {
			text, err := cell.Command(ctx, "status")
			if result, _ := cell.Run(ctx, "status"); err != nil && result.Exit == 3 {
				text, err = result.Output, nil
			}
			if err != nil {
				return err
			}

			found := strings.Contains(text, "the update is waiting, prefetch failed: ")
			for _, word := range words {
				found = found && strings.Contains(text, word)
			}

			if found {
				return nil
			}

			said.WriteString(text)
		}

		return fmt.Errorf("no cell's status has the expected reason:\n%s", said.String())
	})
}

// Instances with a host port keep serving while the new image cannot be pulled, and are replaced once it can.
// Covers: F75.
func TestAnUpdateThatCannotBeFetchedFailsNoRequest(t *testing.T) {
	testenv.Full(t)
	t.Parallel()
	c := startContainers(t, nil)
	c.published = true
	c.push("web:1", "one", nil)
	torn := "web@" + c.push("web:2", "two", nil).String()
	c.push("web:3", "three", nil)
	first := c.Cells[0]
	c.run(first, 0, "apply", "-f", c.webFile(c.in("web:1"), 3))
	before := pids(c.serve(3, "one"))
	load := c.startClient()
	absent := "web@sha256:" + strings.Repeat("5", 64)
	c.run(first, 0, "apply", "-f", c.webFile(c.in(absent), 3))
	c.updateWaits("has no sha256:555555555555")
	c.run(first, 1, "apply", "-f", c.webFile(c.in("web:9"), 3)) // a tag is looked up when it is applied
	c.registry.Wrap(onPath("/blobs/", http.NotFound))
	c.run(first, 0, "apply", "-f", c.webFile(c.in(torn), 3))
	c.updateWaits("has no " + strings.TrimPrefix(torn, "web@")[:19])
	same(t, "copies while the update waits", before, pids(c.serve(3, "one")))
	c.registry.Wrap(nil)
	c.run(first, 0, "apply", "-f", c.webFile(c.in("web:3"), 3))
	c.serve(3, "three")
	load.stop(t, "update")
	if load.answers["two"] > 0 || load.answers["one"] == 0 || load.answers["three"] == 0 {
		t.Errorf("answers: %v", load.answers)
	}
}

// startCost waits until a cell's instance is ready and returns the CPU time that its process has used. Unlike elapsed
// time, that does not depend on the load of the machine.
func (f *fixture) startCost(cell *cluster.Cell, key string) time.Duration {
	f.t.Helper()
	var spent unix.Timespec
	f.wait("an instance of "+key+" on "+cell.Name, func(ctx context.Context) error {
		status, err := cell.Status(ctx)
		if err != nil {
			return err
		}

		w, _ := workloadOf(status, key)
		for _, i := range w.Instances {
			if i.Cell == status.Cell.ID && i.State == "ready" && i.PID != 0 {
				return unix.ClockGettime(^int32(i.PID)<<3|2, &spent) // the clock of clock_getcpuclockid(3)
			}
		}

		return fmt.Errorf("%+v", w)
	})

	return time.Duration(spent.Nano())
}

func TestModuleFailoverUsesPrecompiledCode(t *testing.T) {
	testenv.Full(t)
	testenv.Admit(t, testenv.Heavy)

	// Not parallel: compiling the module needs the CPUs, and has a timeout.
	f := start(t, 3)
	holders, others := f.modules()
	if third := f.failoverCandidate("hello-wasm", "prepared"); third != others[0] {
		t.Fatalf("%s is the failover candidate, and the instances are on %s and %s", third.Name, holders[0].Name, holders[1].Name)
	}
	if err := holders[0].Kill(); err != nil {
		t.Fatal(err)
	}

	warm := f.startCost(others[0], "wasm.hello-wasm")
	binary, err := os.ReadFile(f.Program("hello.wasm"))
	if err != nil {
		t.Fatal(err)
	}

	f.run(others[0], 0, "apply", "-f", f.file(fmt.Sprintf("wasm cold {\n\tmodule file://%s\n\tsha256 %x\n\treplicas 2\n"+
		"\tcapabilities kv_read,kv_write,clock,random,env,stdio\n\tmem 64mb\n}\n",
		f.Program("hello.wasm"), sha256.Sum256(binary))))
	cold := f.startCost(others[0], "wasm.cold")
	t.Logf("a start took %v of CPU time, and a start with compilation took %v", warm, cold)
	if warm > cold/2 {
		t.Errorf("precompiled start took %v, cold start took %v", warm, cold)
	}
	if got := f.run(others[0], 0, "wasm", "invoke", "hello-wasm", "x"); !strings.HasPrefix(got, "hello x from cell ") {
		t.Errorf("%q", got)
	}
}
