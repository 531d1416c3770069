package filereplica

import (
	"bytes"
	"errors"
	"fmt"
	"io"
	"math/rand/v2"
	"net"
	"os"
	"os/exec"
	"slices"
	"strconv"
	"strings"
	"sync/atomic"
	"syscall"
	"testing"
	"time"

	"colloid.net/internal/testenv"
	"colloid.net/ipc/volumepb"
	"colloid.net/volumed/cas"
	"colloid.net/volumed/disk"
	"colloid.net/volumed/filesnapshot"
)

func must(t *testing.T, errs ...error) {
	t.Helper()
	if err := errors.Join(errs...); err != nil {
		t.Fatal(err)
	}
}

func open(t *testing.T, directory string) *Replica {
	r, err := Open(directory)
	must(t, err)
	return r
}

func own(t *testing.T, r *Replica, epoch uint64) *Replica {
	t.Helper()
	must(t, r.Own(t.Context(), epoch, epoch, epoch == 1), r.Claim())
	return r
}

// write stores a version in two files, so that a mixture of versions shows.
func write(t *testing.T, r *Replica, version string) {
	must(t, os.MkdirAll(r.path("live/data"), 0o755), os.WriteFile(r.path("live/data/a"), []byte("a"+version), 0o644),
		os.WriteFile(r.path("live/data/b"), []byte("b"+version), 0o644))
}

func commit(t *testing.T, r *Replica, version, reason string) *filesnapshot.Snapshot {
	write(t, r, version)
	_, err := r.Snapshot(t.Context(), nil, Purpose{Reason: reason})
	must(t, err)
	return r.Head()
}

func read(t *testing.T, tree string) string {
	t.Helper()
	a, _ := os.ReadFile(tree + "/data/a")
	b, _ := os.ReadFile(tree + "/data/b")
	version := strings.TrimPrefix(string(a), "a")
	if version != strings.TrimPrefix(string(b), "b") {
		t.Fatalf("%s mixes %q and %q", tree, a, b)
	}
	return version
}

// state unpacks every snapshot and describes the replica, for example "live=3 2 1 branch=x".
func state(t *testing.T, r *Replica) string {
	t.Helper()
	var words []string
	if r.HasLive() {
		words = append(words, "live="+read(t, r.path("live")))
	}

	for _, s := range r.History().Snapshots {
		must(t, r.Stage(t.Context(), r.find(cas.HashOf(s.Id))))
		if version := read(t, r.TakeStaged()); s.Branch {
			words = append(words, "branch="+version)
		} else if version != "" {
			words = append(words, version)
		}
	}

	return strings.Join(slices.Compact(words), " ")
}

func expect(t *testing.T, r *Replica, want string) {
	t.Helper()
	if got := state(t, r); got != want {
		t.Fatalf("got %q, want %q", got, want)
	}
}

// dial returns a connection to a replica that breaks after limit bytes.
func dial(t *testing.T, r *Replica, limit int64) Peer {
	client, server := net.Pipe()
	t.Cleanup(func() { client.Close() })
	go func() {
		conn := volumepb.NewConn(server)
		for q := (&volumepb.Request{}); conn.Receive(q) == nil; {
			reply, err := r.Serve(conn, q, func(release func()) { release() })
			if err != nil {
				reply = &volumepb.Reply{Error: err.Error()}
			}
			reply.Done = true
			conn.Send(reply)
		}
	}()

	return Peer{Conn: volumepb.NewConn(struct {
		io.Reader
		io.Writer
	}{io.LimitReader(client, limit), client})}
}

const unlimited = 1 << 60

func follow(t *testing.T, r, owner *Replica) {
	t.Helper()
	must(t, r.Follow(t.Context(), dial(t, owner, unlimited), owner.Head().ID))
	missed, err := r.MissedHistory(dial(t, owner, unlimited))
	must(t, err)
	for _, id := range missed {
		must(t, r.CopyAncestor(dial(t, owner, unlimited), id))
	}
}

// failedOver returns a former owner with the unreplicated version x, and its successor, which has written version 2.
func failedOver(t *testing.T, directory string) (a, b *Replica) {
	a, b = own(t, open(t, directory+"/a"), 1), open(t, directory+"/b")
	commit(t, a, "1", "")
	follow(t, b, a)
	write(t, a, "x")
	commit(t, own(t, b, 2), "2", "")
	return a, b
}

var crashes = map[string]struct {
	victim string
	run    func(t *testing.T, a, b *Replica)
	states []string // allowed states, from oldest to newest
}{
	"snapshot": {"a", func(t *testing.T, a, _ *Replica) { commit(t, a, "x", "") }, []string{"live=x 1", "live=x x 1"}},
	"receive":  {"a", follow, []string{"live=x 1", "live=x x 1", "x 1", "2 branch=x 1"}},
	"takeover": {"c", func(t *testing.T, a, _ *Replica) { own(t, open(t, a.path("../c")), 3) }, []string{"2", "live=2 2"}},
	"restore": {"a", func(t *testing.T, a, _ *Replica) {
		must(t, a.Stage(t.Context(), a.snapshots[len(a.snapshots)-2]), a.Replace(t.Context(), a.TakeStaged(), volumepb.ReasonBeforeRestore, nil))
	}, []string{"live=x 1", "live=x x 1", "live=1 x 1", "live=1 1 x 1"}},
	"gc": {"b", func(t *testing.T, _, b *Replica) { must(t, b.Prune(1, cas.Hash{})) }, []string{"live=2 2 1", "live=2 2"}},
}

// Covers: F96.
func TestKillAtEachStep(t *testing.T) {
	testenv.Full(t)
	if words := strings.SplitN(os.Getenv("COLLOID_TEST_CRASH"), " ", 3); len(words) == 3 {
		a, b := open(t, words[2]+"/a"), open(t, words[2]+"/b")
		var steps atomic.Int64
		disk.Step = func() {
			if strconv.FormatInt(steps.Add(1), 10) == words[1] {
				syscall.Kill(os.Getpid(), syscall.SIGKILL)
			}
		}

		crashes[words[0]].run(t, a, b)
		return
	}

	template := t.TempDir()
	_, b := failedOver(t, template)
	follow(t, open(t, template+"/c"), b)
	for name, c := range crashes {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			var seen []string
			for step, killed := 1, true; killed; step++ {
				directory := t.TempDir()
				must(t, exec.Command("cp", "-a", template+"/.", directory).Run())
				child := exec.Command(os.Args[0], "-test.run=^TestKillAtEachStep$")
				child.Env = append(os.Environ(), fmt.Sprint("COLLOID_TEST_CRASH=", name, " ", step, " ", directory))

				output, err := child.CombinedOutput()
				if killed = child.ProcessState.ExitCode() == -1; !killed && err != nil {
					t.Fatalf("%v: %s", err, output)
				}

				seen = slices.Compact(append(seen, state(t, open(t, directory+"/"+c.victim))))
				c.run(t, open(t, directory+"/a"), open(t, directory+"/b"))
				expect(t, open(t, directory+"/"+c.victim), c.states[len(c.states)-1])
			}

			if !slices.Equal(seen, c.states) {
				t.Errorf("the crashes left %q, want %q", seen, c.states)
			}
		})
	}
}

// Covers: F92, F93, F95.
func TestBranchOutlivesPruningAndRetirement(t *testing.T) {
	a, b := failedOver(t, t.TempDir())
	commit(t, b, "3", "manual")
	for _, version := range []string{"4", "5", "6"} {
		commit(t, b, version, "")
		follow(t, a, b)
		must(t, a.Prune(2, cas.Hash{}))
	}

	expect(t, a, "6 5 3 branch=x")
	if a.Discard(a.Head().ID) == nil {
		t.Error("discarded the head")
	}

	must(t, a.Retire(t.Context(), dial(t, b, unlimited), b.Head().ID))
	a = open(t, a.directory)
	expect(t, a, "branch=x")
	must(t, a.Discard(a.Head().ID), a.Store.Each(func(h cas.Hash) error { return fmt.Errorf("chunk %v is left", h) }))
}

func TestNoEmptyVolumeWithoutCreate(t *testing.T) {
	if r := open(t, t.TempDir()); r.Own(t.Context(), 2, 2, false) == nil || r.HasLive() {
		t.Fatal("opened a volume without data")
	}
}

func TestTransferResumesAndSendsOnlyTheDelta(t *testing.T) {
	testenv.Full(t)
	a, b := own(t, open(t, t.TempDir()), 1), open(t, t.TempDir())
	data := make([]byte, 4<<20)
	rand.NewChaCha8([32]byte{}).Read(data)
	id := commit(t, a, string(data), "").ID
	if b.Follow(t.Context(), dial(t, a, 3<<20), id) == nil || b.Head() != nil {
		t.Fatal("an interrupted transfer produced a snapshot")
	}

	b = open(t, b.directory)
	must(t, b.Follow(t.Context(), dial(t, a, 2<<20), id))
	data = slices.Insert(data, 1<<20, []byte("inserted")...)
	must(t, b.Follow(t.Context(), dial(t, a, 512<<10), commit(t, a, string(data), "").ID))
	if read(t, own(t, b, 2).path("live")) != string(data) {
		t.Fatal("the copy differs")
	}
}

func flip(t *testing.T, path string) {
	data, err := os.ReadFile(path)
	must(t, err)
	data[0] ^= 1
	must(t, os.WriteFile(path, data, 0o600))
}

// Covers: F98.
func TestRepair(t *testing.T) {
	a, b := own(t, open(t, t.TempDir()), 1), open(t, t.TempDir())
	s := commit(t, a, "1", "")
	follow(t, b, a)
	peers := slices.Values([]Peer{dial(t, a, unlimited)})
	must(t, b.Store.Each(func(h cas.Hash) error { flip(t, b.Store.Path(h)); return nil }))
	flip(t, b.path("snapshots", s.ID.String()))
	if err := b.Own(t.Context(), 2, 2, false); !errors.Is(err, cas.ErrMissing) || b.HasLive() {
		t.Fatalf("restoring corrupt data: %v", err)
	}

	must(t, b.Verify(t.Context()), b.Repair(peers))
	expect(t, open(t, b.directory), "1")

	for _, r := range []*Replica{a, b} {
		flip(t, r.Store.Path(cas.Sum([]byte("b1"))))
	}

	must(t, b.Verify(t.Context()))
	if err := fmt.Sprint(b.Repair(peers)); !strings.Contains(err, `"data/b"`) || strings.Contains(err, "data/a") {
		t.Fatalf("got %s, want only data/b named", err)
	}

	a.Repair(slices.Values([]Peer{}))
	_, err := a.Snapshot(t.Context(), nil, Purpose{}) // the live directory still has the file
	must(t, err, b.Repair(peers))
}

// Covers: F95.
func TestFullDiskKeepsTheLastSnapshot(t *testing.T) {
	a, b := failedOver(t, t.TempDir())
	a.Store.Reserve = unlimited
	if _, err := a.Snapshot(t.Context(), nil, Purpose{}); !errors.Is(err, disk.ErrFull) {
		t.Fatal(err)
	}
	if err := a.Follow(t.Context(), dial(t, b, unlimited), b.Head().ID); !errors.Is(err, disk.ErrFull) {
		t.Fatal(err)
	}

	a.Store.Reserve = 0
	expect(t, a, "live=x 1")
}

func TestRecordSurvivesCorruption(t *testing.T) {
	path := t.TempDir() + "/record"
	must(t, disk.WriteRecord(path, []byte("old")), disk.WriteRecord(path, []byte("new")))
	flip(t, path)
	if got, err := disk.ReadRecord(path); !bytes.Equal(got, []byte("new")) {
		t.Fatalf("got %q, %v", got, err)
	}
}

func TestNewSnapshotsCannotPushOutProtectedOnes(t *testing.T) {
	r := own(t, open(t, t.TempDir()), 1)
	r.Protect = true
	for i, version := range []string{"expired", "good"} {
		at := time.Now().Add(time.Duration(i-20) * day)
		must(t, os.Chtimes(r.path("snapshots", commit(t, r, version, "").ID.String()), at, at))
	}

	for _, version := range []string{"junk1", "junk2", "junk3"} {
		must(t, r.Prune(1, commit(t, r, version, "").ID))
	}

	if got := state(t, r); !strings.HasSuffix(got, " good") {
		t.Fatal(got)
	}
}
