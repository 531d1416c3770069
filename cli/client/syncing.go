package client

import (
	"encoding/binary"
	"errors"
	"time"

	"colloid.net/ipc/api"
)

const (
	syncPollInterval = 100 * time.Millisecond
	// syncNoticeAfter is how long a command waits for a syncing cell before it says so.
	syncNoticeAfter = 2 * time.Second
)

// Do sends a request like [api.Client.Do], and repeats it for up to [api.SyncWait] while the cell is syncing.
func (s *Session) Do(code api.Code, payload []byte) (reply []byte, err error) {
	s.App.whileSyncing(func() bool {
		reply, err = s.Client.Do(code, payload)
		refusal, isRefused := errors.AsType[*api.ReplyError](err)
		return isRefused && refusal.Errno == api.ErrorSyncing
	})
	return reply, err
}

// awaitSync gives a cell that has just started the time to sync. Such a cell answers reads from its saved state, so
// repeating only the refused write would carry out a plan that was made from outdated facts.
func (s *Session) awaitSync() (err error) {
	request := binary.BigEndian.AppendUint16(nil, api.ProtocolVersion)
	s.App.whileSyncing(func() bool {
		var hello api.HelloReply
		err = s.Call(api.CodeHello, request, &hello)
		return err == nil && hello.State == api.PhaseBooting
	})
	return s.Explain("reach the cell", err)
}

// whileSyncing calls try until it returns false or api.SyncWait has passed. A command that has waited in vain does not
// wait again.
func (a *App) whileSyncing(try func() (isSyncing bool)) {
	start := time.Now()
	announced := false
	for try() && !a.syncTimedOut.Load() {
		waited := time.Since(start)
		if waited >= api.SyncWait {
			a.syncTimedOut.Store(true)
			return
		}
		if waited >= syncNoticeAfter && !announced {
			announced = true
			a.Talk("colloid: waiting for the cell to sync with its cluster")
		}

		time.Sleep(syncPollInterval)
	}
}
