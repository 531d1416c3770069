package runnerd

import (
	"context"
	"net"

	"colloid.net/internal/helper"
	"colloid.net/ipc/runnerpb"
	"colloid.net/runnerd/access"
)

// session is a connection from meshd. Only the supervisor goroutine accesses it.
type session struct {
	*access.Session
	fragments []byte // received part of a fragmented Start

	hello   bool // Hello is to be sent
	network bool // Network is to be sent
	listing bool // Listing is to be sent, once nothing is dirty

	fetches fetchReport
}

// Serve serves meshd until ctx is cancelled or the launcher exits. It needs Options.Process.
func (s *Supervisor) Serve(ctx context.Context) error {
	return helper.Serve(ctx, s.options.Process, handler{s})
}

// Attach makes conn the connection to meshd, replacing the previous one. It takes ownership of conn.
func (s *Supervisor) Attach(conn *net.UnixConn) error {
	return helper.Attach(s.options.Process, handler{s}, conn)
}

// handler implements helper.Handler on the supervisor's loop.
type handler struct{ s *Supervisor }

func (h handler) Connected(fresh *helper.Session) {
	h.s.session = &session{Session: h.s.access.NewSession(fresh), network: true}
	h.s.prefetch.Connected()
	h.s.checkPolicy()
	h.s.resources.check(&h.s.policy.Containers)
	h.s.relist()
}

func (h handler) Handle(_ *helper.Session, c *runnerpb.Command) error {
	return h.s.command(h.s.session, c)
}

func (h handler) Disconnected(*helper.Session, error) {
	s, from := h.s, h.s.session
	s.session = nil
	s.blobs.disconnected(from)
	s.prefetch.Disconnected()
}

// Tick has nothing to do, because the loop flushes after every call.
func (handler) Tick() {}

// relist marks all state for resending between a Hello and a Listing. meshd forgets any instance that is not included.
func (s *Supervisor) relist() {
	if s.session == nil {
		return
	}
	s.session.hello, s.session.listing = true, true
	for _, i := range s.instances {
		i.dirty = true
	}
}

// flush sends pending events until the ring is full and retries the rest later. Events carry full state, so updates
// coalesce.
func (s *Supervisor) flush() {
	if s.session == nil {
		s.gone = nil // the next session's listing covers them
		return
	}

	current := s.session
	if current.hello {
		if !current.Send(&runnerpb.Event{Body: &runnerpb.Event_Hello{Hello: s.helloMessage()}}) {
			return
		}
		current.hello = false
	}

	if current.network {
		if !current.Send(&runnerpb.Event{Body: &runnerpb.Event_Network{Network: s.networkMessage()}}) {
			return
		}
		current.network = false
	}

	for len(s.gone) > 0 {
		if !current.Send(&runnerpb.Event{Body: &runnerpb.Event_Instance{Instance: s.gone[0]}}) {
			return
		}
		s.gone = s.gone[1:]
	}

	for _, i := range s.instances {
		if !i.dirty {
			continue
		}
		if !current.Send(&runnerpb.Event{Body: &runnerpb.Event_Instance{Instance: i.message()}}) {
			return
		}
		i.dirty = false
	}

	if !s.prefetch.Flush(current.sendPrepared) {
		return
	}

	if current.listing {
		listing := &runnerpb.Listing{Count: uint32(len(s.instances))}
		if !current.Send(&runnerpb.Event{Body: &runnerpb.Event_Listing{Listing: listing}}) {
			return
		}
		current.listing = false
	}

	s.sendFetches()
}
