package provision

import (
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"slices"
	"strings"
	"time"

	"colloid.net/cli/client"
	"colloid.net/cli/client/ssh"
	"colloid.net/cli/host"
	"colloid.net/internal/trust"
	"colloid.net/ipc/api"
)

// seed is the member through which new hosts join.
type seed struct {
	session *client.Session
	status  *api.Status // its own word
	signed  bool        // the cluster requires signed changes

	membership   client.Agreed // the members and their labels
	disagreement error         // why membership is zero
}

// findSeed returns the first member that answers. Its session lasts until the CLI exits.
func findSeed(a *client.App) (*seed, error) {
	session, err := a.Dial()
	if err != nil {
		return nil, err
	}

	status, err := session.Status(false)
	if err != nil {
		return nil, err
	}

	isSigned, err := session.RequiresSignatures()
	if err != nil {
		return nil, err
	}

	// No host may keep the operator from repairing policy or recovering, so a disagreement is no failure.
	s := &seed{session: session, status: status, signed: isSigned}
	s.membership, s.disagreement = client.AgreeOnStatus(session, "the members", func(candidate client.Agreed) any {
		labels := map[string]string{}
		for _, cell := range members(candidate.Status()) {
			labels[cell.ID] = fmt.Sprintf("%q", cell.Labels)
		}
		return labels
	})
	return s, nil
}

// failureTimeout is how long the cluster may take to declare a cell dead.
const failureTimeout = 30 * time.Second

// forget removes a cell from the cluster, which refuses that while the cell is alive.
func (s *seed) forget(ctx context.Context, cell string) error {
	return poll(ctx, failureTimeout, func() error { return s.session.Forget(cell) })
}

// tokenLifetime limits the join token if an interrupt keeps it from being revoked.
const tokenLifetime = 10 * time.Minute

// join admits a host's cell and connects it, unless it is a member. It waits until the cell has the cluster's state.
func (s *seed) join(ctx context.Context, m *machine, joiner *client.Session, status *api.Status) error {
	id := status.Cell.ID
	if s.signed {
		if err := s.admit(joiner, id); err != nil {
			return err
		}
	}

	if status.Cell.Cluster != s.status.Cell.Cluster {
		if err := s.connect(ctx, m, joiner); err != nil {
			return err
		}
	}

	return poll(ctx, startTimeout, func() error {
		hello, err := joiner.Hello()
		if err != nil || hello.State != api.PhaseActive {
			return cmp.Or(err, fmt.Errorf("the cell is %s", hello.State))
		}

		view, err := s.session.Status(false)
		isAlive := func(c api.CellInfo) bool { return c.ID == id && c.State == api.MemberAlive }
		if err == nil && !slices.ContainsFunc(view.Cells, isAlive) {
			err = fmt.Errorf("%s does not see the new cell: see `colloid network check`", s.session.Path)
		}
		return err
	})
}

// admit signs the full key of a cell, as its own host reports it.
func (s *seed) admit(joiner *client.Session, id string) error {
	view, err := joiner.TrustView(trust.SubjectRoster)
	if err != nil {
		return err
	}
	if !strings.HasPrefix(view.CellKey.String(), id) {
		return errors.New("its cell reports a key that does not match its ID")
	}

	subject := trust.PrefixAdmit + id
	g, err := client.NewSigner(s.session, subject)
	if err != nil {
		return err
	}

	// Another key under a member's ID would expel that member.
	for _, head := range g.Heads[subject] {
		if len(head.Value) == len(view.CellKey) && trust.Key(head.Value) != view.CellKey {
			return errors.New("its cell reports the ID of a member that has another key")
		}
	}
	return g.Store(g.Draft(subject, view.CellKey[:]))
}

func (s *seed) connect(ctx context.Context, m *machine, joiner *client.Session) error {
	issued, err := s.admission(api.AdmissionRequest{Action: api.AdmissionCreateToken, For: tokenLifetime})
	if err != nil {
		return err
	}
	defer func() {
		for _, token := range issued.Tokens {
			_, _ = s.admission(api.AdmissionRequest{Action: api.AdmissionRevokeToken, Code: token.ID}) // or it expires
		}
	}()

	var failures []string
	for _, target := range s.addresses(ctx) {
		m.say("joining through %s", target.Address())
		target.Key = issued.Token
		err := joiner.Call(api.CodeConnect, append([]byte{api.ConnectMove}, target.String()...), nil)
		if _, refused := errors.AsType[*api.ReplyError](err); !refused {
			return joiner.Explain("connect", err)
		}
		failures = append(failures, fmt.Sprintf("%s: %v", target.Address(), err))
	}

	return fmt.Errorf("%s; check that firewalls between the hosts allow UDP port %d", strings.Join(failures, "; "), host.PortDefault)
}

func (s *seed) admission(request api.AdmissionRequest) (reply api.AdmissionReply, err error) {
	payload, err := json.Marshal(request)
	if err == nil {
		err = s.session.Explain(request.Action, s.session.Call(api.CodeAdmission, payload, &reply))
	}
	return reply, err
}

// addresses returns the candidates for reaching the seed: its own address, which in many clouds is private, and the one
// that the operator logs in to.
func (s *seed) addresses(ctx context.Context) []api.Target {
	var targets []api.Target
	port := uint16(host.PortDefault)
	if own, err := api.ParseTarget(s.status.Cell.Address); err == nil {
		port = cmp.Or(own.Port, port)
		targets = append(targets, api.Target{Host: own.Host, Port: port})
	}

	destination, _ := ssh.ParseDestination(s.session.Path) // the session was opened with it
	if public, err := api.ParseTarget(destination.HostName(ctx)); err == nil {
		targets = append(targets, api.Target{Host: public.Host, Port: port})
	}

	return slices.Compact(targets)
}
