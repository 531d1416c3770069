package e2e

import (
	"context"
	"errors"
	"fmt"
	"net"
	"path/filepath"
	"strings"
	"sync"
	"sync/atomic"
	"testing"

	"colloid.net/internal/testenv"
	"colloid.net/ipc/api"
	"colloid.net/test/cluster"
)

// lyingSocket stands in front of a cell's API socket. Once it lies, it repeats its first answer about any signed statements,
// misstates digests, and acknowledges signed writes without making them.
type lyingSocket struct {
	cell    string
	lies    atomic.Bool
	replies sync.Map // to CodeTrust, by request
}

func (s *lyingSocket) serve(listener net.Listener) {
	for {
		connection, err := listener.Accept()
		if err != nil {
			return
		}
		go s.relay(connection)
	}
}

func (s *lyingSocket) relay(connection net.Conn) {
	defer connection.Close()

	cell, err := api.Dial(s.cell)
	if err != nil {
		return
	}
	defer cell.Close()

	for {
		code, payload, err := api.ReadFrame(connection, api.EnvironmentRequestMax, nil)
		if err != nil {
			return
		}

		reply, err := s.answer(cell, api.Code(code), payload)
		frames := api.AppendReply(nil, reply)
		if refusal, isRefusal := errors.AsType[*api.ReplyError](err); isRefusal {
			frames = api.AppendError(nil, refusal.Errno, refusal.Text)
		} else if err != nil {
			frames = api.AppendFrame(nil, byte(api.NotFound), nil)
		}
		_, _ = connection.Write(frames)
	}
}

func (s *lyingSocket) answer(cell *api.Client, code api.Code, payload []byte) ([]byte, error) {
	isWrite := code == api.CodeSignedWrite || code == api.CodeStatement
	if s.lies.Load() && isWrite {
		return nil, nil
	}

	reply, err := cell.Do(code, payload)
	switch {
	case err != nil || !s.lies.Load():
	case code == api.CodeTrust:
		first, _ := s.replies.LoadOrStore(string(payload), reply)
		return first.([]byte), nil
	case code == api.CodeEnvironment, code == api.CodeDigestKey:
		reply[0] ^= 1
	}
	return reply, err
}

func TestOperatorWorksThroughALyingHost(t *testing.T) {
	testenv.Full(t)
	t.Parallel()
	needSSH(t)
	f := start(t, 4)
	l := newLaptop(t, f.Cluster)

	liar := &lyingSocket{cell: f.Cells[0].Socket()}
	listener, err := net.Listen("unix", filepath.Join(filepath.Dir(liar.cell), "liar.sock"))
	l.check(err)
	defer listener.Close()
	go liar.serve(listener)

	for i, socket := range []string{listener.Addr().String(), f.Cells[1].Socket(), f.Cells[2].Socket()} {
		l.startSSHD(f.Cells[i], fmt.Sprintf("PATH=%s:/usr/bin:/bin COLLOID_SOCKET=%s", filepath.Dir(f.Program("colloid")), socket))
	}

	l.shell("colloid context set prod host1 host2 host3")

	apply := func(version int) string {
		line := fmt.Sprintf("env V %d; secret TOKEN from literal t%[1]d", version)
		return l.shell("colloid apply --wait -f " + f.config(1, line))
	}
	if output := apply(1) + apply(1); strings.Contains(output, "warning") || !strings.Contains(output, "hello unchanged") {
		t.Errorf("with honest hosts:\n%s", output)
	}

	addAdmin := func(name string) {
		key := strings.Fields(l.shell("COLLOID_OPERATOR_KEY=" + name + ".key colloid trust operator keygen 2>/dev/null"))[2]
		l.shell(fmt.Sprintf("colloid trust add %s %s --role admin --root-key %s", name, key, f.RootKey()))
	}
	addAdmin("mallory")
	addAdmin("bob")

	// expectAtHonestCell waits until a cell that the laptop never uses prints a text, or no longer does.
	expectAtHonestCell := func(command, text string, want bool) {
		t.Helper()
		l.check(cluster.WaitFor(t.Context(), waitTimeout, command, func(ctx context.Context) error {
			output, err := f.Cells[3].Command(ctx, strings.Fields(command)...)
			if strings.Contains(output, text) != want {
				return fmt.Errorf("%s%v", output, err)
			}
			return nil
		}))
	}

	liar.lies.Store(true)
	if output := apply(2); !strings.Contains(output, "contradict host1") {
		t.Errorf("the liar is not named:\n%s", output)
	}
	expectAtHonestCell("get hello", "env V 2", true)

	l.shell("colloid rollback hello 1 --yes --wait", "keeps its current value")
	expectAtHonestCell("get hello", "env V 1", true)

	// These hosts may not show their policy, which the command reports after the removal.
	for _, name := range []string{"mallory", "bob"} {
		l.shell("colloid trust rm " + name + " --root-key " + f.RootKey() + " || test $? = 1")
	}
	expectAtHonestCell("trust show", "bob", false)
	expectAtHonestCell("trust show", "mallory", false)

	l.shell("colloid cells revoke host1 --keep others", "revoked")
	expectAtHonestCell("cells", "revoked", true)

	l.shell("colloid scale hello=2", "scaled")
}
