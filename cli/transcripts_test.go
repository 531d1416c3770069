package cli_test

import (
	"crypto/sha256"
	"fmt"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"testing"
	"time"

	"colloid.net/cli/exit"
	"colloid.net/ipc/api"
	"colloid.net/ipc/volumepb"
	"colloid.net/test/clitest"
)

// transcriptProject has a tmpfs for the VOLUME that every image of a clitest.Cluster declares.
const transcriptProject = `name: shop
services:
  web:
    image: ` + testRegistry + `/web:${TAG:-1}
    volumes: ["uploads:/uploads"]
    tmpfs: /cache:mode=1777
  db:
    image: ` + testRegistry + `/postgres:17
    volumes: ["db:/var/lib/postgresql/data"]
    tmpfs: /cache:mode=1777
  worker:
    image: ` + testRegistry + `/worker:${TAG:-1}
    tmpfs: /cache:mode=1777
volumes: {db: {}, uploads: {}}
`

// volatileText replaces the output that comes from the clock or from chance.
var volatileText = []struct {
	pattern     *regexp.Regexp
	replacement string
}{
	{regexp.MustCompile(`\d{4}-\d\d-\d\dT[\d:]{8}(Z|[+-]\d\d:\d\d)`), "2026-03-01T14:30:00Z"},
	{regexp.MustCompile(`\(\w+ ago\)`), "(5m ago)"},
	{regexp.MustCompile(`\b[0-9a-f]{64}\b`), "0123456789ab..."},
	{regexp.MustCompile(`roots/\w+`), "roots/0123456789abcdef"},
	{regexp.MustCompile(regexp.QuoteMeta(testRegistry)), "registry.example.com"},
}

// transcript records what an operator sees on a terminal. The commands are real, and the hosts are a clitest.Cluster.
type transcript struct {
	*laptop
	hosts     *clitest.Cluster
	directory string                         // of the golden files
	snapshots map[string][]*volumepb.Summary // by volume, newest first
}

// record runs commands, answers their questions with yes, and compares the output with a golden file.
func (r *transcript) record(name string, commands ...string) {
	var screen clitest.SharedBuffer
	r.hosts.Terminal = &screen
	for _, command := range commands {
		fmt.Fprintln(&screen, "$ colloid", command)
		if result := r.hosts.RunRemotely(r.variables, "y\n", strings.Fields(command)...); result.Exit != exit.OK {
			fmt.Fprintf(&screen, "[exit status %d]\n", result.Exit)
		}
		fmt.Fprintln(&screen)
	}

	got := strings.ReplaceAll(strings.TrimSuffix(screen.String(), "\n"), r.variables["HOME"], "/home/anna")
	for _, v := range volatileText {
		got = v.pattern.ReplaceAllString(got, v.replacement)
	}

	path := filepath.Join(r.directory, name+".txt")
	if *rewriteReference {
		if err := os.WriteFile(path, []byte(got), 0o644); err != nil {
			r.t.Fatal(err)
		}
	}
	if want, _ := os.ReadFile(path); got != string(want) {
		r.t.Errorf("the output differs from %s; if that is intended, run `make docs`:\n%s", path, got)
	}
}

// volumed takes snapshots, which all hosts have at once.
func (r *transcript) volumed(_ string, q *volumepb.Request) []*volumepb.Summary {
	if q.Operation == volumepb.Operation_OPERATION_SNAPSHOT {
		number := len(r.snapshots[q.Group]) + 1
		id := sha256.Sum256(fmt.Append(nil, q.Group, number))

		// The volumes of a project get the same time, however slowly the test runs.
		taken := r.hosts.Releases[0].Time.Add(time.Microsecond)
		s := &volumepb.Summary{Id: id[:], Number: uint64(number), Time: taken.UnixNano(), Reason: q.Reason, Label: q.Label, Used: true}
		r.snapshots[q.Group] = slices.Insert(r.snapshots[q.Group], 0, s)
	}
	return r.snapshots[q.Group]
}

// adjust stops the workloads that are being restored, and empties host2 once it is drained, unless it is stuck.
func (r *transcript) adjust(status *api.Status, isStuck bool) {
	isDrained := r.hosts.Store.Heads["cell."+clitest.CellID("host2")+".drain"] != nil
	hasMoved := isDrained && !isStuck

	status.Backups = nil
	status.Cells = status.Cells[:3]
	status.Cells[1].Drained = isDrained
	status.Volumes = slices.DeleteFunc(status.Volumes, func(v api.VolumeStatus) bool { return hasMoved || len(v.Workloads) == 0 })

	for i := range status.Workloads {
		w := &status.Workloads[i]
		heads := r.hosts.Store.Heads[w.Key] // a poll can fall between the writes of one change
		w.Restoring = len(heads) > 0 && clitest.DecodeOnce(heads[0].Value).IsBeingRestored()
		if w.Restoring || hasMoved {
			w.Instances = nil
		}
	}
}

func TestTranscripts(t *testing.T) {
	directory, _ := filepath.Abs("testdata/transcripts")
	r := &transcript{laptop: newLaptop(t), directory: directory, snapshots: map[string][]*volumepb.Summary{}}
	r.variables["USER"] = "anna"
	r.write("compose.yaml", transcriptProject)

	r.hosts = clitest.NewRemote(t, clitest.NewState())
	r.hosts.Volumed = r.volumed
	r.hosts.Adjust = func(status *api.Status) { r.adjust(status, true) }

	r.record("apply", "apply", "apply --set TAG=2", "apply --set TAG=2", "apply mail")
	r.record("rollback", "rollback shop", "rollback shop 2 --with-data", "rollback shop-web", "rollback shop 9")
	r.record("restore", "restore shop --at 0s --wait=false", "restore shop --at 30d", "restore shop --finish")

	r.record("drain-stuck", "cells drain host2 --timeout 1ns")
	r.hosts.Adjust = func(status *api.Status) { r.adjust(status, false) }
	r.record("drain", "cells drain host2", "cells uncordon host2", "cells drain hots2")

	r.hosts = r.cluster()
	r.provision(r.hosts, "$ init")
	clear(r.hosts.Keys)
	r.record("init", "init root@"+clitest.NewHost, "init root@host1")
}
