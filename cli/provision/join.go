package provision

import (
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"net/netip"
	"slices"
	"strings"
	"time"

	"colloid.net/cli/client"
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

	status, err := session.Status()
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

// errNoPath means that a new host and the members cannot reach each other.
var errNoPath = errors.New("no UDP packet passed between the host and the cluster, in either direction")

// newcomer is a host that is being set up, with a session on its cell.
type newcomer struct {
	*plannedHost
	change  *change
	session *client.Session
}

// join connects the host's cell and admits it, unless it is a member. It waits until the cell has the cluster's state.
func (h newcomer) join(ctx context.Context) error {
	s, id := h.change.seed, h.status.Cell.ID
	admit, err := s.prepareAdmission(h.session, id)
	if err != nil {
		return err
	}

	if h.status.Cell.Cluster != s.status.Cell.Cluster {
		if err := h.connectCell(ctx); err != nil {
			return err
		}
	}

	// Only a revocation, which is final, takes an admission back. A cell that could not join therefore gets none.
	if err := admit(); err != nil {
		return err
	}

	return poll(ctx, startTimeout, func() error {
		hello, err := h.session.Hello()
		if err != nil || hello.State != api.PhaseActive {
			return cmp.Or(err, fmt.Errorf("the host is %s", hello.State))
		}

		view, err := s.session.Status()
		isAlive := func(c api.CellInfo) bool { return c.ID == id && c.State == api.MemberAlive }
		if err == nil && !slices.ContainsFunc(view.Cells, isAlive) {
			err = fmt.Errorf("%s does not see the new host\n  Test the connection with `colloid network check`.", s.session.Path)
		}
		return err
	})
}

// prepareAdmission checks the full key of a cell, as its own host reports it, and returns the function that signs it.
func (s *seed) prepareAdmission(joiner *client.Session, id string) (admit func() error, err error) {
	if !s.signed {
		return func() error { return nil }, nil
	}

	view, err := joiner.TrustView(trust.SubjectRoster)
	if err != nil {
		return nil, err
	}
	if !strings.HasPrefix(view.CellKey.String(), id) {
		return nil, errors.New("the host reports a key that does not match its ID")
	}

	subject := trust.PrefixAdmit + id
	g, err := client.NewSigner(s.session, subject)
	if err != nil {
		return nil, err
	}

	// Another key under a member's ID would expel that member.
	for _, head := range g.Heads[subject] {
		if len(head.Value) == len(view.CellKey) && trust.Key(head.Value) != view.CellKey {
			return nil, errors.New("the host reports the ID of a member that has another key")
		}
	}
	return func() error { return g.Store(g.Draft(subject, view.CellKey[:])) }, nil
}

// seedsMax limits the members that take part in a join.
const seedsMax = 8

// connectCell has the cell try the addresses of the members, while they try its own.
func (h newcomer) connectCell(ctx context.Context) error {
	c := h.change
	issued, err := c.seed.admission(api.AdmissionRequest{Action: api.AdmissionCreateToken, For: tokenLifetime})
	if err != nil {
		return err
	}
	defer func() {
		for _, token := range issued.Tokens {
			_, _ = c.seed.admission(api.AdmissionRequest{Action: api.AdmissionRevokeToken, Code: token.ID}) // or it expires
		}
	}()

	h.say("joining the cluster")
	own := h.addresses(ctx)
	var theirs []string
	for _, member := range seedsAmong(c.planned()) {
		theirs = append(theirs, member.addresses(ctx)...)
		if err := member.invite(own, issued.Token); err != nil {
			member.say("warning: cannot invite %s: %v", h.destination, err)
		}
	}

	// Hosts often share an address on an interface that leads nowhere.
	theirs = slices.DeleteFunc(theirs, func(address string) bool { return slices.Contains(own, address) })
	if len(theirs) == 0 {
		return errors.New("cannot log in to any member that has an address of its own")
	}

	err = h.session.Call(api.CodeConnect, connectRequest(api.ConnectMove, theirs, issued.Token), nil)
	refusal, isRefused := errors.AsType[*api.ReplyError](err)
	if isRefused && refusal.Errno == api.ErrorTimeout && !h.mayHaveJoined() {
		return fmt.Errorf("%w: the host is at %s, and the members are at %s\n"+
			"  One side must accept UDP from the other. Open or forward that port, or first add a host that both sides can reach.",
			errNoPath, strings.Join(own, ", "), strings.Join(theirs, ", "))
	}
	return h.session.Explain("connect", err)
}

// mayHaveJoined returns false only if the cell says that it is in another cluster.
func (h newcomer) mayHaveJoined() bool {
	status, err := h.session.Status()
	return err != nil || status.Cell.Cluster == h.change.file.Cluster
}

// seedsAmong returns the members through which a host can join. Those that accept unsolicited traffic come first.
func seedsAmong(hosts []*plannedHost) []*plannedHost {
	var open, others []*plannedHost
	for _, h := range hosts {
		switch {
		case h.entry.Cell == "" || h.status == nil:
		case h.status.Network.Filter == "open":
			open = append(open, h)
		default:
			others = append(others, h)
		}
	}

	all := append(open, others...)
	return all[:min(len(all), seedsMax)]
}

// addresses returns the candidates for reaching a host's cell: its own, which in many clouds are private, and the address
// that the operator logs in to.
func (h *plannedHost) addresses(ctx context.Context) []string {
	const ownMax = 6 // a cell publishes fewer
	var all []string
	port := uint16(host.PortDefault)
	for _, candidate := range h.status.Network.Candidates {
		address, err := netip.ParseAddrPort(candidate.Address)
		if err == nil && len(all) < ownMax {
			all = append(all, address.String())
			port = address.Port() // the interfaces' addresses are last
		}
	}

	login := netip.AddrPortFrom(h.destination.Address(ctx), port)
	if login.Addr().IsGlobalUnicast() && !slices.Contains(all, login.String()) {
		all = append(all, login.String())
	}
	return all
}

// invite has a member open its NAT or firewall to the addresses of a joiner.
func (m *machine) invite(addresses []string, token string) error {
	session, err := m.app.DialCell(m.destination)
	if err != nil {
		return err
	}
	defer session.Close()

	return session.Call(api.CodeConnect, connectRequest(api.ConnectInvite, addresses, token), nil)
}

func connectRequest(mode byte, addresses []string, token string) []byte {
	return append([]byte{mode}, strings.Join(addresses, " ")+"#"+token...)
}

func (s *seed) admission(request api.AdmissionRequest) (reply api.AdmissionReply, err error) {
	payload, err := json.Marshal(request)
	if err == nil {
		err = s.session.Explain(request.Action, s.session.Call(api.CodeAdmission, payload, &reply))
	}
	return reply, err
}
