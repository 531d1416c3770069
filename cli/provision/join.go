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
	status  *api.Status
	signed  bool // the cluster requires signed changes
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

	view, err := session.TrustView(trust.SubjectRoster)
	if err != nil {
		return nil, err
	}

	return &seed{session: session, status: status, signed: !view.Root.IsZero()}, nil
}

// checkJoin returns the reason why a host must not join. policy is what the host is about to get.
func (s *seed) checkJoin(ctx context.Context, h *plannedHost, policy map[string][]string) error {
	if h.status != nil {
		if err := s.checkCluster(h.status); err != nil {
			return err
		}
	}

	pinsRoot := func(text string) bool { return strings.HasPrefix(text, "root ") }
	if !s.signed || slices.ContainsFunc(policy["trust"], pinsRoot) {
		return nil
	}

	pinned, err := h.open(ctx, "trust.policy")
	if err == nil && len(pinned.statements()) == 0 {
		// The key must come from the operator, because a cell could name its own.
		err = errors.New("the cluster requires signatures, so first run `colloid cluster policy add trust 'root KEY'` with its root key")
	}

	return err
}

// checkCluster keeps a host from being taken out of a cluster that is in use.
func (s *seed) checkCluster(status *api.Status) error {
	inUse := len(members(status)) > 1 || len(status.Workloads) > 0 || len(status.Volumes) > 0
	if inUse && status.Cell.Cluster != s.status.Cell.Cluster {
		return errors.New("its cell has workloads, volumes or peers in another cluster: run `colloid cells leave` or `colloid connect --merge` there")
	}
	return nil
}

// tokenLifetime limits the join token if an interrupt keeps it from being revoked.
const tokenLifetime = 10 * time.Minute

// join connects a host's cell to the cluster, unless it is a member, and waits until the seed sees it.
func (s *seed) join(ctx context.Context, m *machine, joiner *client.Session, status *api.Status) error {
	if err := s.checkCluster(status); err != nil {
		return err
	}

	if status.Cell.Cluster != s.status.Cell.Cluster {
		if err := s.connect(ctx, m, joiner); err != nil {
			return err
		}
	}

	hello, err := joiner.Hello()
	if err != nil {
		return err
	}
	if s.signed {
		m.say("this cell gets no work until you run `colloid trust admit %s`", hello.Cell)
		return nil
	}

	return poll(ctx, startTimeout, func() error {
		view, err := s.session.Status(false)
		isAlive := func(c api.CellInfo) bool { return c.ID == hello.Cell && c.State == api.MemberAlive }
		if err == nil && !slices.ContainsFunc(view.Cells, isAlive) {
			err = fmt.Errorf("%s does not see the new cell: see `colloid network check`", s.session.Path)
		}
		return err
	})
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
