package daemon

import (
	"slices"

	"colloid.net/ipc/api"
	"colloid.net/meshd/mesh/stream"
	"colloid.net/meshd/mesh/wire"
)

// backupQueueMax limits the requests that wait for the backup unit.
const backupQueueMax = 8

// backupStreams hands incoming streams to the backup unit, which is a client of the API; see api.StreamBackupAccept. The
// reactor goroutine owns it.
type backupStreams struct {
	mayRestore func(wire.CellID) bool
	acceptor   *clientStream // waits for the next request, or is nil
	requests   []*stream.Stream
}

func (d *Daemon) bindBackups() {
	d.backups.mayRestore = d.cell.Authority().MayRestore
	d.cell.Serve(wire.StreamBackup, d.backups.serve)
}

func (b *backupStreams) serve(request *stream.Stream) {
	b.dropAbandoned()
	isHarmless := slices.Contains([]string{api.BackupList, api.BackupNow, api.BackupVerify, api.BackupDigest}, request.Name())
	readsData := slices.Contains([]string{api.BackupRead, api.BackupChain, api.BackupSalvage}, request.Name())
	switch {
	case !isHarmless && !readsData:
		request.Reject(stream.ReasonNotFound)
	case !isHarmless && !b.mayRestore(request.Peer()): // a backup has the secrets in plaintext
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
