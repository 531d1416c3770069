package controld

import (
	"context"
	"crypto/sha256"
	"crypto/tls"
	"encoding/json"
	"errors"
	"io"
	"log/slog"
	"net"
	"net/http"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"time"

	"github.com/hashicorp/raft"
	"golang.org/x/net/netutil"

	"colloid.net/internal/control/fsm"
	"colloid.net/internal/control/protocol"
	"colloid.net/internal/safepath"
	"colloid.net/internal/trust"
	"colloid.net/internal/trust/keytls"
	"colloid.net/internal/workload"
)

const connectionsMax = 1024

var (
	errNoLeader  = errors.New("no leader is elected")
	errOldRoster = errors.New("the leader has not received the newest roster")
)

func (m *Member) serve(listener net.Listener) io.Closer {
	mux := http.NewServeMux()
	route(mux, protocol.PathMember, protocol.RequestMax, m.status)
	route(mux, protocol.PathPrepare, protocol.StateMax, m.prepare)
	route(mux, protocol.PathBackup, protocol.RequestMax, m.backup)
	m.leaderRoute(mux, protocol.PathRead, m.query)
	m.leaderRoute(mux, protocol.PathCommit, m.commit)
	m.leaderRoute(mux, protocol.PathEntries, m.entries)
	m.leaderRoute(mux, protocol.PathExport, m.export)
	m.leaderRoute(mux, protocol.PathObserve, m.observe)

	server := &http.Server{
		Handler: mux, ReadHeaderTimeout: 5 * time.Second, ReadTimeout: time.Minute, WriteTimeout: 2 * time.Minute,
		TLSNextProto: map[string]func(*http.Server, *tls.Conn, http.Handler){raftProtocol: m.acceptRaft},
		ErrorLog:     slog.NewLogLogger(m.log.Handler(), slog.LevelDebug),
	}

	server.SetKeepAlivesEnabled(false) // so that every request is authenticated against the current roster
	listener = netutil.LimitListener(listener, connectionsMax)
	go func() { _ = server.Serve(tls.NewListener(listener, keytls.Config(m.key, m.mayConnect, raftProtocol))) }()
	return server
}

// mayConnect accepts members and admitted cells.
func (m *Member) mayConnect(key trust.Key) bool { return m.roster().Admits(key) || m.isPeer(key) }

func route(mux *http.ServeMux, path string, limit int64, handle func(*http.Request, []byte) (any, error)) {
	mux.HandleFunc("POST "+path, func(w http.ResponseWriter, r *http.Request) {
		var reply any
		body, err := io.ReadAll(http.MaxBytesReader(w, r.Body, limit))
		if err == nil {
			reply, err = handle(r, body)
		}
		protocol.Reply(w, reply, err)
	})
}

// leaderRoute registers a call that followers forward. The handler runs on a leader that a majority has confirmed,
// with all earlier commits applied and a current roster.
func (m *Member) leaderRoute(mux *http.ServeMux, path string, handle func(n *node, body []byte) (any, error)) {
	route(mux, path, protocol.RequestMax, func(r *http.Request, body []byte) (any, error) {
		n := m.node()
		if n == nil {
			return nil, errNotMember
		} else if n.raft.State() != raft.Leader {
			return m.forward(n, r, body)
		}

		if err := n.barrier(); err != nil {
			return nil, err
		}
		if _, err := m.refresh(trust.SubjectRoster); err != nil {
			return nil, err
		}
		if _, err := m.signingRoster(n); err != nil {
			return nil, err
		}

		return handle(n, body)
	})
}

// signingRoster returns the roster if it lets this member sign for a node. Signing the state of one control plane for
// the epoch of another would roll hosts back.
func (m *Member) signingRoster(n *node) (*trust.Store, error) {
	roster := m.roster()
	if roster.Control().Plane != n.plane || !isMember(roster, trust.PublicKey(m.key)) {
		return nil, errNotMember
	}
	return roster, nil
}

// forward passes a cell's request to the leader. It gives up when the leader changes, so that the client retries.
func (m *Member) forward(n *node, r *http.Request, body json.RawMessage) (reply json.RawMessage, err error) {
	_, id := n.raft.LeaderWithID()
	leader, found := m.lookUp(string(id))
	if !found || m.isPeer(keytls.Peer(*r.TLS)) {
		return nil, errNoLeader
	}

	ctx, cancel := context.WithCancel(r.Context())
	defer cancel()

	go func() {
		defer cancel()
		for current := id; current == id && ctx.Err() == nil; _, current = n.raft.LeaderWithID() {
			time.Sleep(electionTimeout / 10)
		}
	}()

	err = m.post(ctx, leader, r.URL.Path, body, &reply)
	return reply, err
}

func (m *Member) post(ctx context.Context, to trust.Operator, path string, in, out any) error {
	client := protocol.Client{Dial: func(ctx context.Context, to trust.Operator) (net.Conn, error) {
		return m.dial(ctx, m.key, to)
	}}
	return client.Post(ctx, to, path, in, out)
}

func (m *Member) status(*http.Request, []byte) (any, error) {
	n := m.node()
	if n == nil {
		return protocol.MemberStatus{State: "idle"}, nil
	}
	if err := n.store.failure(); err != nil {
		return protocol.MemberStatus{Plane: n.plane, State: "failing", Voters: n.voters()}, nil
	}

	state := n.raft.State()
	if state == raft.Leader && n.barrier() != nil {
		state = raft.Candidate
	}

	return protocol.MemberStatus{Plane: n.plane, State: strings.ToLower(state.String()), Index: n.index(), Voters: n.voters()}, nil
}

// open verifies an operator's document. An unknown signer is not a final refusal, because the roster entry may be
// on its way to this member.
func open(roster *trust.Store, body []byte, kind string, document any) (*protocol.Signed, trust.Operator, error) {
	signed := new(protocol.Signed)
	if json.Unmarshal(body, signed) != nil || signed.Seal == nil {
		return nil, trust.Operator{}, protocol.Refuse("the request is malformed or unsigned")
	} else if signed.Seal.Epoch > roster.Epoch {
		return nil, trust.Operator{}, errOldRoster
	}

	signer, err := signed.Open(roster, kind, document)
	if _, listed := roster.Operator(signed.Seal.Signer); err != nil && (listed || signed.Seal.Epoch < roster.Epoch) {
		err = protocol.Refuse("%v", err)
	}

	return signed, signer, err
}

// prepare stores a genesis, which has no effect until a roster names it.
func (m *Member) prepare(_ *http.Request, body []byte) (any, error) {
	signed, signer, err := open(m.roster(), body, protocol.KindGenesis, new(fsm.Genesis))
	if err != nil {
		return nil, err
	} else if signer.Role != trust.RoleAdmin {
		return nil, protocol.Refuse("operator %s is not an admin", signer.Name)
	}

	directory := m.planeDirectory(signed.Digest())
	err = os.MkdirAll(directory, 0o700)
	if err == nil {
		err = safepath.WriteFile(filepath.Join(directory, genesisFile), signed.Body, 0o600)
	}
	if err != nil {
		return nil, protocol.Refuse("%v", err)
	}

	return nil, nil
}

func (m *Member) query(n *node, body []byte) (any, error) {
	var query protocol.Query
	roster, err := m.signingRoster(n)
	switch {
	case err != nil:
		return nil, err
	case json.Unmarshal(body, &query) != nil:
		return nil, protocol.Refuse("the query is malformed")
	case query.Epoch > roster.Epoch:
		return nil, errOldRoster
	}

	var update protocol.Update
	n.read(func(s *fsm.State) {
		from := uint64(0)
		if query.Epoch == roster.Epoch && query.Have == s.Bundle().Digest {
			from = s.Index + 1
		}
		update = protocol.Update{Index: s.Index, Statements: s.Drafts(roster, from)}
	})

	return update, m.sign(update.Statements)
}

func (m *Member) commit(n *node, body []byte) (any, error) {
	roster, err := m.signingRoster(n)
	if err != nil {
		return nil, err
	}

	var request protocol.Request
	signed, operator, err := open(roster, body, protocol.KindRequest, &request)
	if err != nil {
		return nil, err
	}

	var result fsm.Result
	n.read(func(s *fsm.State) { result.Index = s.Committed(signed.Digest()) })
	if result.Index == 0 {
		if err := authorize(roster, operator, &request); err != nil {
			return nil, err
		}
		n.read(func(s *fsm.State) { err = checkRollbacks(s, operator, request.Changes) })
		if err != nil {
			return nil, err
		}
		if err := recordStatements(n, roster); err != nil {
			return nil, err
		}
		result, err = n.propose(fsm.Command{Request: signed, Operator: operator.Name, Details: details(&request)})
		if err != nil {
			return nil, err
		}

		m.wake()
	}

	update := protocol.Update{Index: result.Index}
	n.read(func(s *fsm.State) { update.Statements = s.Drafts(roster, result.Index) })
	return update, m.sign(update.Statements)
}

// checkRollbacks lets a deploy key name only a rollback revision that is permitted already. No role can be checked
// against a digest, and cells check none once the control plane has signed.
func checkRollbacks(s *fsm.State, operator trust.Operator, changes []protocol.Change) error {
	for _, change := range changes {
		old := s.Workloads[change.Key]
		permitted := []trust.Digest{{}, old.Rollback, sha256.Sum256(old.Value)}
		if operator.Role == trust.RoleDeploy && !slices.Contains(permitted, change.Rollback) {
			return &protocol.Refusal{Conflict: true, Text: change.Key + " does not have the revision that is named for rollback"}
		}
	}

	return nil
}

func authorize(roster *trust.Store, operator trust.Operator, request *protocol.Request) error {
	if request.Plane != roster.Control().Plane {
		return protocol.Refuse("the control plane was restored after the request was signed")
	}

	for _, change := range request.Changes {
		if _, name, ok := workload.SplitKey(change.Key); !ok || !workload.ValidName(name) ||
			len(change.Value) > workload.RegisterSizeMax {
			return protocol.Refuse("%.100q is not a workload, or its spec is too large", change.Key)
		}
		if err := roster.AuthorizeChange(operator.Key, change.Key, change.Value); err != nil {
			return protocol.Refuse("%s: not authorized: %v", change.Key, err)
		}
	}

	return nil
}
