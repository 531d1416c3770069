package e2e

import (
	"encoding/json"
	"fmt"
	"os"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"colloid.net/internal/testenv"
	"colloid.net/ipc/api"
)

// tutorial runs the commands of docs/tutorial.md on the laptop.
type tutorial struct{ team }

func TestTutorialWorks(t *testing.T) {
	testenv.Full(t)
	s := tutorial{startTeam(t, 3)}
	s.step("form a cluster", s.formCluster)
	s.step("deploy", func() { s.follow(0, "cat > Dockerfile", "counter-data is synchronous") })
	s.step("update, and pull the plug", s.visitDuringFaults)
	s.step("undo a bad release", s.undoBadRelease)
	s.step("export and import", s.exportAndImport)
}

// block returns the commands of the tutorial that start with prefix. Questions are answered with yes.
func (s tutorial) block(prefix string) string {
	agree := strings.NewReplacer("colloid init", "colloid init --yes", "cells add", "cells add --yes", "--with-data", "--with-data --yes")
	return agree.Replace(documentedBlock(s.t, "../../docs/tutorial.md", prefix))
}

func (s tutorial) follow(exit int, prefix string, texts ...string) {
	s.t.Helper()
	s.t.Log(s.expect(exit, "cd counter\n"+s.block(prefix), texts...))
}

func (s tutorial) formCluster() {
	binaries, err := programs()
	s.check(err)
	s.check(os.Symlink(binaries+"/hello", s.path("bin/hello")))
	s.t.Log(s.shell(s.block("mkdir ~/counter")))
}

// owner waits until the volume is fully replicated, and returns the number of the host that has it.
func (s tutorial) owner() (number int) {
	s.t.Helper()
	s.await("colloid volumes | grep -w ok")

	var status api.Status
	s.check(json.Unmarshal([]byte(s.shell("colloid status -o json 2>/dev/null || true")), &status))

	i := slices.IndexFunc(status.Cells, func(c api.CellInfo) bool { return c.ID == status.Volumes[0].Owner })
	_, err := fmt.Sscanf(status.Cells[i].Hostname, "host%d", &number)
	s.check(err)
	return number
}

// count makes one request with the command of the tutorial's visitor, which tries the host with the given number first.
func (s tutorial) count(first int) (v countedVisit) {
	_, body, _ := strings.Cut(s.block("colloid network ingress ca"), "visit() {\n")
	body, _, _ = strings.Cut(body, "\n}\n")
	body = strings.Replace(body, "for host in", fmt.Sprintf("for host in 10.77.77.%d", first), 1)

	var output strings.Builder
	command := s.command(s.t.Context(), body)
	command.Stdout = &output
	command.Stderr = &output

	v.began = time.Now()
	if v.err = s.cluster.AtOperator(command.Start); v.err != nil {
		return v
	}

	err := command.Wait()
	v.wait = time.Since(v.began)
	if _, unreadable := fmt.Sscan(output.String(), &v.count); err != nil || unreadable != nil {
		v.err = fmt.Errorf("%q", output.String())
	}
	return v
}

// sendVisitors starts a request every visitInterval, whether or not the earlier ones have been answered, until stop is called.
func (s tutorial) sendVisitors(first int) (stop func() []countedVisit) {
	var visits []*countedVisit
	var group sync.WaitGroup
	done := make(chan struct{})
	group.Go(func() {
		for ticks := time.Tick(visitInterval); ; {
			select {
			case <-done:
				return
			case <-ticks:
				v := new(countedVisit)
				visits = append(visits, v)
				group.Go(func() { *v = s.count(first) })
			}
		}
	})

	return sync.OnceValue(func() (all []countedVisit) {
		close(done)
		group.Wait()
		for _, v := range visits {
			all = append(all, *v)
		}
		return all
	})
}

func (s tutorial) visitDuringFaults() {
	const calm = 5 * time.Second // shows ordinary visits around each event
	s.shell("colloid network ingress ca > ~/ca.pem")
	owner := s.owner()
	stop := s.sendVisitors(owner) // the worst case: the visitors' first address is the one that dies
	defer stop()

	time.Sleep(calm)
	update := incident{time.Now(), "colloid up updates the container"}
	s.follow(0, "echo RELEASE=2", "counter-web updated")
	time.Sleep(calm)

	victim := s.host(s.owner())
	cut := incident{time.Now(), "its host loses power"}
	s.check(victim.PowerOff())
	cutEnd := time.Now()

	probe := s.count(owner) // waits for the failover
	s.check(probe.err)
	time.Sleep(calm)

	visits := stop()
	counts := map[int]bool{probe.count: true}
	for _, v := range visits {
		wasInFlight := v.began.Before(cutEnd) && v.began.Add(v.wait).After(cut.at)
		switch {
		case v.err != nil && !wasInFlight:
			s.t.Errorf("a visit %v after the cut failed: %v", v.began.Sub(cut.at), v.err)
		case v.err == nil && counts[v.count]:
			s.t.Errorf("two visitors got the count %d, so a write was lost", v.count)
		}
		counts[v.count] = true
	}

	if pictures != "" && !s.t.Failed() {
		s.check(os.WriteFile(pictures+"/power-cut.svg", drawVisits(visits, update, cut), 0o644))
	}
	s.check(victim.PowerOn(s.t.Context()))
}

func (s tutorial) undoBadRelease() {
	s.owner()
	before := s.count(1)
	s.check(before.err)

	s.t.Log(s.shell("cd counter; if (set -e\n" + s.block("echo 'services:") + "); then exit 1; fi"))
	s.follow(0, "colloid releases counter")

	if after := s.count(1); after.err != nil || after.count != before.count+1 {
		s.t.Errorf("the count is %d after the rollback, and was %d: %v", after.count, before.count, after.err)
	}
}

// exportAndImport goes beyond the tutorial, to mount a snapshot and to replace a file system inside the helpers' sandboxes.
func (s tutorial) exportAndImport() {
	s.owner()
	s.shell("colloid volumes export counter-web web.tar; tar -tf web.tar; colloid volumes import counter-web web.tar", "/count", "imported")
}
