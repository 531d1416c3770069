package volumed

import (
	"os"
	"path/filepath"
	"strings"
	"testing"

	"golang.org/x/sys/unix"

	"colloid.net/internal/audit"
	"colloid.net/ipc/volumepb"
)

func TestOnlyScheduledBackupsSnapshotWithoutAnAuditEntry(t *testing.T) {
	f := start(t, t.TempDir())
	f.must(f.handle(desire("db-0", volumepb.Role_ROLE_HOLD)))

	label := &volumepb.Label{Id: "release"}
	for q, want := range map[*volumepb.Request]int{
		{Since: 1, Destination: 1, Automatic: true}:                                                     0,
		{Since: 1, Destination: 1, Automatic: true, Stop: true}:                                         1,
		{Since: 1, Destination: 1, Automatic: true, Label: label, Reason: volumepb.ReasonBeforeRelease}: 1,
		{Since: 1, Destination: 1}:                                                                      1,
		{Since: 1, Automatic: true}:                                                                     1,
		{Destination: 1, Automatic: true}:                                                               1,
	} {
		q.Operation = volumepb.Operation_OPERATION_SNAPSHOT
		q.Group = "db-0"

		before := f.auditedSnapshots()
		f.serveRequest(q)
		if got := f.auditedSnapshots() - before; got != want {
			t.Errorf("%v: got %d audit entries, want %d", q, got, want)
		}
	}
}

// serveRequest has the daemon answer one request of an operator, and discards the replies.
func (f *fixture) serveRequest(q *volumepb.Request) {
	pair, err := unix.Socketpair(unix.AF_UNIX, unix.SOCK_STREAM|unix.SOCK_CLOEXEC|unix.SOCK_NONBLOCK, 0)
	f.must(err)
	client := os.NewFile(uintptr(pair[0]), "")
	defer client.Close()

	f.must(volumepb.NewConn(client).Send(q))
	f.streams.Add(1)
	f.serve(os.NewFile(uintptr(pair[1]), ""), audit.Source{}, &volumepb.Connect{})
}

func (f *fixture) auditedSnapshots() int {
	journal, err := os.ReadFile(filepath.Join(f.host.Process.Directory, audit.FileName))
	f.must(err)
	return strings.Count(string(journal), volumepb.Operation_OPERATION_SNAPSHOT.String())
}
