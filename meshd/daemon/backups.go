package daemon

import (
	"slices"
	"strings"

	"colloid.net/ipc/api"
	"colloid.net/meshd/mesh/stream"
	"colloid.net/meshd/mesh/wire"
)

// backupQueueMax limits the requests that wait for the backup unit.
const backupQueueMax = 8

// backupStreams hands incoming streams to the backup unit, which is a client of the API; see api.StreamBackupAccept. The
// reactor goroutine owns it.
type backupStreams struct {
	mayRead  func(request *stream.Stream) bool
	acceptor *clientStream // waits for the next request, or is nil
	requests []*stream.Stream
}

func (d *Daemon) bindBackups() {
	d.backups.mayRead = d.mayReadBackup
	d.cell.Serve(wire.StreamBackup, d.backups.serve)
}

func (d *Daemon) mayReadBackup(request *stream.Stream) bool {
	if request.Name() == api.BackupRead {
		return d.cell.Authority().MayReadBackups(request.Peer())
	}
	return d.cell.Authority().MayTransfer(request.Name(), request.Peer(), d.cell.Self())
}

func (b *backupStreams) serve(request *stream.Stream) {
	b.dropAbandoned()
	isHarmless := slices.Contains([]string{api.BackupList, api.BackupNow, api.BackupVerify, api.BackupDigest}, request.Name())
	readsData := request.Name() == api.BackupRead || strings.HasPrefix(request.Name(), api.BackupTransfer)
	switch {
	case !isHarmless && !readsData:
		request.Reject(stream.ReasonNotFound)
	case !isHarmless && !b.mayRead(request): // a backup has the secrets in plaintext
		request.Reject(stream.ReasonRefused)
	case len(b.requests) == backupQueueMax:
		request.Reject(stream.ReasonBusy)
	default:
		b.requests = append(b.requests, request)
		b.connect()
	}
}

// accept makes a client's stream wait for the next request.
func (b *backupStreams) accept(acceptor *clientStream) {
	if b.acceptor != nil {
		b.acceptor.close(api.ErrorBusy, "another backup unit has connected")
	}
	b.acceptor = acceptor
	b.dropAbandoned()
	b.connect()
}

func (b *backupStreams) dropAbandoned() {
	b.requests = slices.DeleteFunc(b.requests, func(s *stream.Stream) bool { return s.State() != stream.Incoming })
}

func (b *backupStreams) connect() {
	acceptor := b.acceptor
	if acceptor == nil || acceptor.over || len(b.requests) == 0 {
		return
	}

	b.acceptor = nil
	acceptor.stream = b.requests[0]
	b.requests = slices.Delete(b.requests, 0, 1)
	acceptor.sink.Data([]byte(acceptor.stream.Name() + "\n")) // the unit gives each stream its own connection, so this fits
	acceptor.stream.Accept(acceptor)
}
