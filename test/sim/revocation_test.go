package sim

import (
	"bytes"
	"encoding/binary"
	"encoding/json"
	"fmt"
	"net/netip"
	"slices"
	"testing"
	"time"

	"colloid.net/internal/testenv"
	"colloid.net/ipc/api"
	"colloid.net/meshd/cell"
	"colloid.net/meshd/mesh/seal"
	"colloid.net/meshd/mesh/wire"
	"colloid.net/meshd/store/schema"
)

// revokeRequest keeps the given cells, and those with which the world began.
func revokeRequest(target *Node, keep ...*Node) cell.Request {
	r := api.RevokeRequest{Cell: target.ID().String()}
	w := target.world
	for _, n := range slices.Concat(keep, w.Nodes()[:w.options.Cells]) {
		r.Keep = append(r.Keep, n.ID().String())
	}
	payload, _ := json.Marshal(r)
	return cell.Request{Code: api.CodeRevoke, Payload: payload}
}

// writeRevocation makes n write a revocation without the checks of the command.
func writeRevocation(n *Node, target wire.CellID, statement []byte) {
	value := slices.Concat(binary.BigEndian.AppendUint64([]byte{2}, uint64(target)), make([]byte, 9), statement)
	on(n, func() { n.cell.Host().Publish(schema.MemberKey(n.ID(), value), value) })
}

func respond(t *testing.T, n *Node, r cell.Request) (response *cell.Response) {
	t.Helper()
	n.Command(r, func(r cell.Response) { response = &r })
	until(t, n.world, 2*time.Minute, "a reply", func() bool { return response != nil })
	return response
}

func callJSON[T any](t *testing.T, n *Node, r cell.Request) (reply T) {
	t.Helper()
	if response := respond(t, n, r); json.Unmarshal(response.Payload, &reply) != nil {
		t.Fatalf("%s: %s", r.Payload, response.Text)
	}
	return reply
}

func joinWith(t *testing.T, n, seed *Node, token string) bool {
	t.Helper()
	r := cell.Request{Code: api.CodeConnect, Addresses: []netip.AddrPort{seed.Address}}
	if key, err := api.ParseToken(token); err == nil {
		r.JoinToken = (*seal.Key)(&key)
	}
	return respond(t, n, r).Status == api.OK
}

func defaultToken(t *testing.T, n *Node) string {
	return callJSON[api.AdmissionReply](t, n, request(api.CodeAdmission, `{"action":"token"}`)).Token
}

func bootedNode(w *World) *Node {
	n := w.AddNode()
	n.Boot()
	return n
}

// agree reports whether the nodes are active and alive, with equal stores.
func agree(nodes ...*Node) bool {
	return !slices.ContainsFunc(nodes, func(n *Node) bool {
		return n.cell.Phase() != cell.Active ||
			n.cell.AliveCount() != len(nodes) || n.cell.Store().Root() != nodes[0].cell.Store().Root()
	})
}

func TestRevocationExpelsALiveCell(t *testing.T) {
	testenv.Full(t)
	t.Parallel()
	w := form(t, Options{Seed: 2, Cells: 3, Ed25519: true})
	run(t, w, 15*time.Second)
	applyFileOfSize(t, w, true, 5000)
	stolen, child, token := w.Node(2), bootedNode(w), defaultToken(t, w.Node(0))
	joinWith(t, child, stolen, token)
	until(t, w, time.Minute, "3 replicas", func() bool { return readyNow(w, "") == 3 && agree(w.Nodes()...) })
	respond(t, stolen, request(api.CodeAdmission, `{"action":"unlock"}`))
	run(t, w, time.Second)

	reply := callJSON[api.RevokeReply](t, w.Node(0), revokeRequest(stolen, child))
	if !slices.Equal(reply.Secrets, []string{"web: file /f"}) || len(reply.Expelled) > 0 {
		t.Errorf("reply: %+v", reply)
	}

	rest := []*Node{w.Node(0), w.Node(1), child}
	until(t, w, time.Second, "the cell to be dropped", func() bool { return agree(rest...) })
	if entries, _ := value(child, schema.EndpointKey(stolen.ID(), "spread.web", 0)); entries != 0 {
		t.Error("the revoked cell is still a backend")
	}

	for range 2 {
		until(t, w, time.Minute, "the failover", func() bool { return len(stolen.Running()) == 0 && readyNow(w, "") == 3 })
		run(t, w, 7*time.Minute)
		if len(stolen.Running()) > 0 || stolen.alarms()["critical"] == 0 {
			t.Fatal("the revoked cell runs instances or shows no alarm")
		}
		stolen.Kill()
		stolen.Boot()
	}

	if s := callJSON[api.Status](t, child, request(api.CodeStatus, "")); s.Cell.Join != "locked" || s.NeedsHuman {
		t.Errorf("join is %s, alarms %v", s.Cell.Join, s.Alarms)
	}
	if late := bootedNode(w); joinWith(t, late, child, token) || joinWith(t, late, child, "") {
		t.Error("a token survived the revocation")
	}

	respond(t, stolen, request(api.CodeLeave, "\x00\x00"))
	if joinWith(t, stolen, child, defaultToken(t, child)) {
		t.Error("a revoked identity was admitted")
	}

	run(t, w, time.Second)
	stolen.Kill()
	if stolen.Boot(); !joinWith(t, stolen, child, defaultToken(t, child)) {
		t.Error("the machine cannot join with a new identity")
	}
}

func TestOfflineCellCatchesUpWithManyRevocations(t *testing.T) {
	t.Parallel()
	w := form(t, Options{Seed: 3, Cells: 14})
	run(t, w, 15*time.Second)
	for _, n := range w.Nodes()[1:] {
		n.PowerOff()
	}

	for _, n := range w.Nodes()[3:] {
		callJSON[api.RevokeReply](t, w.Node(0), revokeRequest(n))
	}

	w.Node(2).disk.snapshot, w.Node(2).disk.writes = nil, nil
	w.Node(1).Boot()
	w.Node(2).Boot()
	until(t, w, time.Minute, "agreement", func() bool { return agree(w.Nodes()[:3]...) })
}

func TestCellsThatHaveNeverMetAcceptEachOther(t *testing.T) {
	t.Parallel()
	w := form(t, Options{Seed: 4, Cells: 2})
	run(t, w, 15*time.Second)
	away, fresh := w.Node(1), bootedNode(w)
	away.PowerOff()
	joinWith(t, fresh, w.Node(0), "")
	w.Node(0).PowerOff()
	callJSON[api.RevokeReply](t, fresh, revokeRequest(w.Node(0), away))
	away.Boot()
	until(t, w, 2*time.Minute, "agreement", func() bool { return agree(away, fresh) })
}

func TestRevocationUnderPartitionsAndRestarts(t *testing.T) {
	t.Parallel()
	for _, seed := range seeds(16) {
		t.Run(fmt.Sprint(seed), func(t *testing.T) { revokeUnderFaults(t, seed) })
	}
}

func revokeUnderFaults(t *testing.T, seed uint64) {
	w := form(t, Options{Seed: seed, Cells: 7})
	run(t, w, 15*time.Second)
	id, random, rest := applyFileOfSize(t, w, true, 5000), w.Random(), w.Nodes()[:5]
	network := w.Network()
	lossy := network
	lossy.Loss = 0.1
	w.SetNetwork(lossy)

	for range 40 {
		switch n := w.Node(random.IntN(7)); random.IntN(4) {
		case 0:
			sides := random.Uint32()
			w.Partition(func(i int) int { return int(sides >> i & 1) })
		case 1:
			n.Kill()
			w.After(time.Duration(random.IntN(20))*time.Second, n.Boot)
		case 2:
			n.Command(revokeRequest(w.Node(5+random.IntN(2))), func(cell.Response) {})
		case 3:
			w.Unite()
		}

		run(t, w, time.Millisecond<<random.IntN(15))
	}

	w.SetNetwork(network)
	w.Unite()
	run(t, w, 90*time.Second)
	callJSON[api.RevokeReply](t, w.Node(0), revokeRequest(w.Node(5)))
	callJSON[api.RevokeReply](t, w.Node(1), revokeRequest(w.Node(6)))
	until(t, w, 2*time.Minute, "agreement, the secrets and 3 replicas", func() bool {
		stale := func(n *Node) bool { return !n.assembly.Bodies.Has(id) }
		return agree(rest...) && !slices.ContainsFunc(rest, stale) && readyNow(w, "") == 3
	})
}

func TestJoinTokensExpireAndCanBeRevoked(t *testing.T) {
	t.Parallel()
	w := form(t, Options{Seed: 5, Cells: 2})
	create := request(api.CodeAdmission, `{"action":"token create","for":60000000000}`)
	brief, revoked := callJSON[api.AdmissionReply](t, w.Node(0), create), callJSON[api.AdmissionReply](t, w.Node(0), create)
	respond(t, w.Node(0), request(api.CodeAdmission, `{"action":"token revoke","code":"`+revoked.Tokens[0].ID+`"}`))
	run(t, w, time.Second)
	key, _ := api.ParseToken(brief.Token)
	w.options.Configure = func(_ *Node, c *cell.Config) { c.JoinToken = (*seal.Key)(&key) }

	first := bootedNode(w)
	if joinWith(t, first, w.Node(1), revoked.Token) || !joinWith(t, first, w.Node(1), brief.Token) {
		t.Fatal("want only the valid token to be accepted")
	}

	run(t, w, time.Minute)
	if joinWith(t, bootedNode(w), first, brief.Token) {
		t.Error("a cell accepts the expired token in its token file")
	}
}

func TestRevocationReachesCellsBehindNAT(t *testing.T) {
	t.Parallel()
	w := form(t, Options{Seed: 6, Cells: 6, NAT: []NATKind{Public, Public, Symmetric, Symmetric, PortRestricted, Symmetric}})
	run(t, w, time.Minute)
	stolen := w.Node(5)
	callJSON[api.RevokeReply](t, w.Node(2), revokeRequest(stolen))
	until(t, w, time.Second, "agreement", func() bool { return agree(w.Nodes()[:5]...) })
	until(t, w, time.Minute, "the cell to learn of it", func() bool { return stolen.cell.Membership().Revoked(stolen.ID()) })
}

// FuzzMembership delivers arbitrary bytes as a briefing, a command and a membership record.
func FuzzMembership(f *testing.F) {
	f.Add([]byte("{}"))
	f.Add(bytes.Repeat([]byte{1}, 37))
	f.Add(bytes.Repeat([]byte{2}, 200))

	f.Fuzz(func(t *testing.T, data []byte) {
		w := form(t, Options{Seed: 1, Cells: 2})
		from, to := w.Node(0), w.Node(1)
		data = data[:min(len(data), wire.ValueMax)]
		on(from, func() { from.cell.Host().Send(to.ID(), wire.TypeBriefing, data) })
		respond(t, to, request(api.CodeRevoke, string(data)))
		publishOn(t, from, schema.MemberKey(from.ID(), data), string(data))
		until(t, w, time.Minute, "agreement", func() bool { return agree(from, to) })
	})
}

func TestEachCellStoresSecretsUnderItsOwnKey(t *testing.T) {
	t.Parallel()
	w := form(t, Options{Seed: 1, Cells: 3})
	run(t, w, 15*time.Second)
	id := applyFileOfSize(t, w, true, 5000)
	until(t, w, time.Minute, "3 replicas", func() bool { return readyNow(w, "") == 3 })
	own, other := w.Node(0).disk, w.Node(1).disk
	if _, err := seal.OpenEnvironment(own.cluster.Key, own.cluster.Local, id.Workload, id.Digest, other.bodies[id]); err == nil {
		t.Error("one cell's keys open another's copy")
	}
}

func TestRotationReplacesEveryToken(t *testing.T) {
	t.Parallel()
	w := form(t, Options{Seed: 1, Cells: 2})
	issued := callJSON[api.AdmissionReply](t, w.Node(0), request(api.CodeAdmission, `{"action":"token create"}`)).Token
	old := defaultToken(t, w.Node(0))
	respond(t, w.Node(0), request(api.CodeAdmission, `{"action":"token rotate"}`))
	run(t, w, 2*time.Minute)
	if n := bootedNode(w); joinWith(t, n, w.Node(1), old) || joinWith(t, n, w.Node(1), issued) || !joinWith(t, n, w.Node(1), defaultToken(t, w.Node(0))) {
		t.Error("want only the new token to be accepted")
	}
}

// A cell ignores its revocation while it saves its move to another cluster. If the move fails, the revocation applies.
func TestRevocationDuringAFailedMoveIsNoticed(t *testing.T) {
	t.Parallel()
	w := separate(t, 3, nil)
	admin, mover, outsider := w.Node(0), w.Node(1), w.Node(2)
	call(t, mover, 0, connectTo(admin))

	mover.disk.latency = 10 * time.Second // a write takes at least half as long
	var reply *cell.Response
	mover.Command(connectTo(outsider), func(r cell.Response) { reply = &r })
	run(t, w, time.Second) // the handshake is over, and the first write is not
	call(t, admin, 0, revokeRequest(mover))
	if reply != nil || mover.cell.Phase() != cell.Active {
		t.Fatalf("during the move, the reply is %v and the phase %v", reply, mover.cell.Phase())
	}

	mover.disk.full = true
	until(t, w, time.Minute, "the move to end", func() bool { return reply != nil })
	if reply.Errno != api.ErrorIO {
		t.Fatalf("the move ended with error %d %q, want a storage error", reply.Errno, reply.Text)
	}

	until(t, w, time.Second, "the revoked cell to stop working", func() bool { return mover.cell.Phase() == cell.Leaving })
}
