package controld

import (
	"errors"
	"io"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/hashicorp/raft"

	"colloid.net/internal/control/fsm"
	"colloid.net/internal/control/protocol"
	"colloid.net/internal/testenv"
	"colloid.net/internal/trust"
	"colloid.net/internal/trust/trusttest"
	"colloid.net/internal/workload"
)

func TestOnlyAuthorizedRequestsCommit(t *testing.T) {
	testenv.Full(t)
	p := newTestPlane(t, "a")
	spec, err := workload.Encode(&workload.Spec{Runtime: workload.RuntimeOCI, Replicas: 1, Image: "example.com/a:1", ImageDigest: [32]byte{1}})
	p.must(err)
	web, db := protocol.Change{Key: "spread.web", Value: spec}, protocol.Change{Key: "spread.db", Value: spec}
	newer := protocol.Change{Key: web.Key, Value: append(slices.Clone(spec), 0xff, 0)} // has an unknown critical record
	p.create(db.Key, "a")

	refused := func(path string, request any, word string) {
		t.Helper()
		err := p.call(path, request, nil, "a")
		if refusal, ok := errors.AsType[*protocol.Refusal](err); !ok || !strings.Contains(refusal.Text, word) {
			t.Errorf("got %v, want a refusal with %q", err, word)
		}
	}

	altered := p.request("admin", web)
	altered.Body = append(altered.Body, ' ')
	for word, request := range map[string]*protocol.Signed{
		"unsigned":        {Body: altered.Body},
		"altered":         altered,
		"may only deploy": p.request("web", web, db),
		"for rollback":    p.request("web", protocol.Change{Key: web.Key, Value: spec, Rollback: trust.Digest{1}}),
		"cannot check":    p.request("web", newer),
		"not an admin":    p.request("a", web),
		"not a workload":  p.request("admin", protocol.Change{Key: trust.SubjectBundle}),
		"restored":        p.sign("admin", protocol.KindRequest, protocol.Request{Changes: []protocol.Change{web}}),
		"compare-and-set": p.request("admin", web, db),
		"same name":       p.request("admin", web, protocol.Change{Key: "job.db", Value: []byte("1")}),
	} {
		refused(protocol.PathCommit, request, word)
	}

	refused(protocol.PathPrepare, p.sign("web", protocol.KindGenesis, nil), "not an admin")
	once := func(cell, path string, request any) error {
		return p.client(cell).Post(t.Context(), trust.Operator{Name: "a"}, path, request, new(any))
	}
	if once("cell", protocol.PathCommit, p.request("evil", web)) == nil || once("evil", protocol.PathMember, nil) == nil {
		t.Error("an unknown operator or cell was served")
	}

	// This succeeds only if no refused request has written spread.web. A retry gets the same answer, even in a freeze.
	request := p.request("web", web)
	for range 2 {
		var update protocol.Update
		if p.must(p.call(protocol.PathCommit, request, &update, "a")); update.Index != 3 {
			t.Errorf("committed at index %d", update.Index)
		}
		p.declare(trust.SubjectFreeze, trust.FrozenAt(3))
	}

	refused(protocol.PathCommit, p.request("admin", protocol.Change{Key: "spread.new"}), "frozen")

	for peer, plane := range map[string]trust.Digest{"cell": p.id, "a": {1}} {
		connection, err := p.dial(t.Context(), peer, "a", raftProtocol)
		p.must(err)
		connection.SetDeadline(time.Now().Add(testTimeout))
		connection.Write(plane[:])
		if _, err := io.ReadAll(connection); os.IsTimeout(err) {
			t.Errorf("Raft accepted %s for control plane %v", peer, plane)
		}
		connection.Close()
	}

	p.declare(trust.PrefixRevoke+testCell, []byte("revoked"))
	p.await("the revoked cell to be refused", func() bool { return once("cell", protocol.PathMember, nil) != nil })

	m := p.members["a"]
	m.stop()
	p.must(os.Remove(filepath.Join(m.planeDirectory(p.id), logFile)))
	if p.start("a"); p.members["a"].key.Equal(m.key) {
		t.Error("a member without its log kept its key")
	}
}

func TestVotersFollowTheRoster(t *testing.T) {
	testenv.Full(t)
	p := newTestPlane(t, "a")
	p.create("spread.one", "a")
	first := p.members["a"].node().raft
	settings := first.ReloadableConfig()
	settings.TrailingLogs = 0 // so that new members need the snapshot
	p.must(errors.Join(first.ReloadConfig(settings), first.Snapshot().Error()))
	names := []string{"a", "b", "c"}

	settle := func(workloads int) {
		t.Helper()
		p.await("the voters, and the workloads of the new epoch", func() bool {
			voters := p.members[p.leader()].node().voters()
			missing := func(name string) bool { return !slices.Contains(voters, trusttest.Key(name).String()) }
			return len(voters) == len(names) && !slices.ContainsFunc(names, missing) && len(p.ledger().Revisions()) == workloads
		})
	}

	p.setMembers(names...)
	p.create("spread.two", "a") // members that are not running do not block commits
	p.start("b")
	p.start("c")
	settle(2)

	leader := p.members[p.leader()]
	leader.cellDown.Store(true)
	p.create("spread.three", names...)
	settle(3)
	leader.cellDown.Store(false)

	for len(names) > 1 {
		leader := p.leader()
		names = slices.DeleteFunc(names, func(name string) bool { return name == leader })
		p.setMembers(names...)
		settle(3)
	}

	p.create("spread.four", names...)
}

// Two voters lose contact while one of them is being removed. The leader has the longer log, so an election needs the
// removed voter in either case.
func TestRemovalSurvivesLossOfLeadership(t *testing.T) {
	testenv.Full(t)
	t.Parallel()
	for _, removed := range []string{"leader", "follower"} {
		t.Run(removed, func(t *testing.T) {
			p := newTestPlane(t, "a", "b")
			p.create("spread.one", "a", "b")
			leader := p.leader()
			follower := map[string]string{"a": "b", "b": "a"}[leader]
			m, n, remaining := p.members[leader], p.members[leader].node(), leader
			p.isolated.Store(follower)
			if removed == "leader" {
				remaining = follower
				p.setMembers(remaining)
				_ = m.adjustVoters(n, p.ledger()) // fails without a quorum
			} else if _, err := n.propose(fsm.Command{}); err == nil {
				t.Fatal("committed without a quorum")
			}

			p.await("the leader to lose its lease", func() bool { return n.raft.State() != raft.Leader })
			p.setMembers(remaining)
			for _, m := range p.members {
				p.await("the new roster", func() bool { return m.roster().Epoch == p.ledger().Epoch })
			}

			p.isolated.Store("")
			p.await("the removal", func() bool { return len(p.members[remaining].node().voters()) == 1 })
			p.create("spread.two", remaining)
		})
	}
}

func TestRestartedSurvivorGivesABackup(t *testing.T) {
	p := newTestPlane(t, "a", "b") // both members have every commit
	p.create("spread.one", "a")
	p.members["a"].stop()
	p.members["b"].stop()
	p.start("a")
	var backup protocol.Backup
	if p.must(p.call(protocol.PathBackup, nil, &backup, "a")); !strings.Contains(string(backup.State.Body), "spread.one") {
		t.Fatalf("%s", backup.State.Body)
	}
}

func TestStorageFailuresAreReported(t *testing.T) {
	p := newTestPlane(t, "a")
	p.create("spread.one", "a")
	m, n := p.members["a"], p.members["a"].node()
	m.stop() // closes the store
	m.current.Store(n)
	if n.store.StoreLogs(nil) == nil || m.followRoster() == nil {
		t.Fatal("the member reports no problem")
	}

	m.current.Store(nil)
	p.must(os.Truncate(filepath.Join(m.planeDirectory(p.id), logFile), int64(2*os.Getpagesize())))
	for range 2 {
		if err := m.followRoster(); !errors.Is(err, errCorrupt) {
			t.Fatalf("with a truncated log: %v", err)
		}
	}
}

func TestSnapshotOfANewerVersionIsRefused(t *testing.T) {
	var n node
	err := n.Restore(io.NopCloser(strings.NewReader(`{"index": 5, "quotas": {}}`)))
	if err == nil || n.index() != 0 {
		t.Errorf("restored index %d, %v; want an error and no state", n.index(), err)
	}
}

func FuzzParsePolicy(f *testing.F) {
	f.Add("listen :12422\nadvertise \"[2001:db8::1]:1\"")
	f.Fuzz(func(t *testing.T, text string) {
		if p, err := ParsePolicy("p", []byte(text)); err == nil && p.Listen.IsValid() && p.Listen.Port() == 0 {
			t.Fatal("the port is 0")
		}
	})
}

func TestOnlyTheWholeKeyOfAnAdmittedCellConnects(t *testing.T) {
	p := newTestPlane(t, "a")
	key := trusttest.Key("cell")
	p.await("the admission", func() bool { return p.members["a"].mayConnect(key) })

	key[len(key)-1]++
	if p.members["a"].mayConnect(key) {
		t.Error("another key with the cell's ID may connect")
	}
}
