// Package bgp announces host routes to the routers named in the policy. It only connects outward, and neither installs
// nor passes on the routes that it receives. Graceful restart is off, because it would keep a dead gateway's routes.
package bgp

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"log/slog"
	"maps"
	"net/netip"
	"reflect"
	"slices"
	"sync"
	"time"

	"github.com/osrg/gobgp/v4/api"
	"github.com/osrg/gobgp/v4/pkg/apiutil"
	packet "github.com/osrg/gobgp/v4/pkg/packet/bgp"
	"github.com/osrg/gobgp/v4/pkg/server"

	"colloid.net/gwd/policy"
)

// Routes maps addresses to their multi-exit discriminator. Routers prefer the lowest.
type Routes map[netip.Addr]uint32

// Session is the state of one neighbor.
type Session struct {
	policy.Neighbor
	Established, BFDUp bool
	Problem            error

	opened bool              // the current attempt got a TCP connection
	server *server.BgpServer // nil until the neighbor has been added
}

// Usable reports whether the neighbor would learn a route to the address.
func (s Session) Usable(a netip.Addr) bool { return s.Established && s.Address.Is6() == a.Is6() }

// isBFDUp asks gobgp, which has no events for BFD. The call does not wait for gobgp's main loop.
func (s Session) isBFDUp() (up bool) {
	if s.server == nil || s.BFD == 0 {
		return false
	}

	s.server.ListBfdPeer(context.Background(), func(address string, state *api.BfdPeerState) {
		if address == s.Address.String() {
			up = state.SessionState == api.BfdSessionState_BFD_SESSION_STATE_UP
		}
	})
	return up
}

var (
	errNoConnection = errors.New("no TCP connection; check the address, the password and the router's configuration")
	errRejected     = errors.New("the handshake failed; check that the router has this neighbor and that both ASNs match")
	errClosed       = errors.New("the session was closed or timed out")
	errTooMany      = errors.New("the router sent too many routes; make it export none, and restart gwd")
)

// Speaker runs gobgp. Its methods do not block. The zero value is ready, and starts nothing until it has a neighbor.
type Speaker struct {
	mutex              sync.Mutex
	config             policy.BGP
	desired, announced Routes
	sessions           map[netip.Addr]*Session
	failure            error
	wake               chan struct{}

	// Used only by run.
	server  *server.BgpServer
	running policy.BGP
	stop    context.CancelFunc
	port    uint32 // of the neighbors; 0 means 179
}

func (s *Speaker) locked(f func()) {
	s.mutex.Lock()
	defer s.mutex.Unlock()
	f()
}

// Set replaces the configuration and the routes.
func (s *Speaker) Set(config policy.BGP, routes Routes) {
	s.mutex.Lock()
	defer s.mutex.Unlock()

	if reflect.DeepEqual(config, s.config) && maps.Equal(routes, s.desired) {
		return
	}
	s.config, s.desired = config, routes
	if s.wake == nil && len(config.Neighbors) > 0 {
		s.wake, s.sessions, s.announced = make(chan struct{}, 1), map[netip.Addr]*Session{}, Routes{}
		go s.run()
	}

	select {
	case s.wake <- struct{}{}:
	default:
	}
}

// Announced reports whether a route has been handed to the sessions.
func (s *Speaker) Announced(a netip.Addr) (ok bool) {
	s.locked(func() { _, ok = s.announced[a] })
	return ok
}

// Sessions returns the state of each neighbor.
func (s *Speaker) Sessions() (list []Session) {
	s.mutex.Lock()
	defer s.mutex.Unlock()

	for _, n := range s.config.Neighbors {
		session := *cmp.Or(s.sessions[n.Address], &Session{Neighbor: n, Problem: cmp.Or(s.failure, errNoConnection)})
		session.BFDUp = session.isBFDUp()
		if session.Problem == nil && n.BFD != 0 && !session.BFDUp {
			session.Problem = errors.New("BFD is down; enable it on the router and allow UDP port 3784")
		}
		list = append(list, session)
	}

	return list
}

func (s *Speaker) run() {
	var retry <-chan time.Time
	for {
		select {
		case <-s.wake:
		case <-retry:
		}

		var config policy.BGP
		var routes Routes
		s.locked(func() { config, routes = s.config, s.desired })
		err := s.configure(config)
		if s.server != nil {
			err = errors.Join(err, s.announce(routes))
		}
		s.locked(func() { s.failure = err })
		if err != nil {
			slog.Error("cannot configure BGP", "error", err)
			retry = time.After(10 * time.Second)
		}
	}
}

func (s *Speaker) configure(c policy.BGP) (err error) {
	restart := c.ASN != s.running.ASN || c.RouterID != s.running.RouterID
	for address, session := range s.sessions {
		if restart || !slices.Contains(c.Neighbors, session.Neighbor) {
			err = errors.Join(err, s.server.DeletePeer(context.Background(), &api.DeletePeerRequest{Address: address.String()}))
			s.locked(func() { delete(s.sessions, address) })
		}
	}

	if restart && s.server != nil {
		s.stop()
		s.server.Stop()
		s.server = nil
		s.locked(func() { clear(s.announced) })
	}

	if s.server == nil && len(c.Neighbors) > 0 {
		var ctx context.Context
		ctx, s.stop = context.WithCancel(context.Background())
		s.server, err = start(ctx, c, s.peerChanged)
		if err != nil {
			return err
		}
		s.running = c
	}

	for _, n := range c.Neighbors {
		if s.sessions[n.Address] == nil {
			err = errors.Join(err, s.connect(n))
		}
	}

	return err
}

func (s *Speaker) connect(n policy.Neighbor) error {
	s.locked(func() { s.sessions[n.Address] = &Session{Neighbor: n, Problem: errNoConnection, server: s.server} })

	err := s.server.AddPeer(context.Background(), &api.AddPeerRequest{Peer: peerOf(n, s.port)})
	if err != nil {
		s.locked(func() { delete(s.sessions, n.Address) })
	}
	return err
}

func (s *Speaker) peerChanged(event *apiutil.WatchEventMessage_PeerEvent, _ time.Time) {
	state := event.Peer.State
	s.mutex.Lock()
	defer s.mutex.Unlock()

	session := s.sessions[state.NeighborAddress]
	if session == nil {
		return
	}

	established, opened := state.SessionState == packet.BGP_FSM_ESTABLISHED, state.SessionState >= packet.BGP_FSM_OPENSENT
	switch {
	case established:
		session.Problem = nil
	case state.AdminState == api.PeerState_ADMIN_STATE_PFX_CT:
		session.Problem = errTooMany
	case session.Established:
		session.Problem = errClosed
	case session.opened && !opened:
		session.Problem = errRejected
	}

	session.Established, session.opened = established, opened
}

func (s *Speaker) announce(routes Routes) error {
	for address, med := range s.announced {
		if _, keep := routes[address]; !keep {
			if err := s.server.DeletePath(apiutil.DeletePathRequest{Paths: pathOf(address, med)}); err != nil {
				return fmt.Errorf("withdraw %s: %w", address, err)
			}
			s.locked(func() { delete(s.announced, address) })
		}
	}

	for address, med := range routes {
		if old, ok := s.announced[address]; !ok || old != med {
			if _, err := s.server.AddPath(apiutil.AddPathRequest{Paths: pathOf(address, med)}); err != nil {
				return fmt.Errorf("announce %s: %w", address, err)
			}
			s.locked(func() { s.announced[address] = med })
		}
	}

	return nil
}
