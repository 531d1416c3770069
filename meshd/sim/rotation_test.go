package sim

import (
	"bytes"
	"encoding/json"
	"fmt"
	"net/netip"
	"slices"
	"testing"
	"time"

	"golang.org/x/crypto/chacha20poly1305"

	"colloid.net/ipc/api"
	"colloid.net/meshd/cell"
	"colloid.net/meshd/clock"
	"colloid.net/meshd/mesh/join"
	"colloid.net/meshd/mesh/seal"
	"colloid.net/meshd/store/schema"
)

func keyRequest(revoke *Node) cell.Request {
	if revoke == nil {
		return request(api.CodeKey, "{}")
	}
	return request(api.CodeKey, fmt.Sprintf(`{"revoke":"%v"}`, revoke.ID()))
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

// sameKey reports whether the nodes are active and alive, with equal keys and stores.
func sameKey(nodes ...*Node) bool {
	return !slices.ContainsFunc(nodes, func(n *Node) bool {
		return n.cell.Phase() != cell.Active || n.disk.cluster.Epoch != nodes[0].disk.cluster.Epoch ||
			n.cell.AliveCount() != len(nodes) || n.cell.Store().Root() != nodes[0].cell.Store().Root()
	})
}

func TestRotationDisturbsNothingAndReencryptsSecrets(t *testing.T) {
	w := form(t, Options{Seed: 1, Cells: 5, Ed25519: true})
	run(t, w, 15*time.Second)
	id := applyFileOfSize(t, w, true, 5000)
	until(t, w, time.Minute, "3 replicas", func() bool { return readyNow(w, "") == 3 })
	statuses := func() (all string) {
		for _, n := range w.Nodes() {
			_, status := value(n, schema.StatusKey(n.ID()))
			all += fmt.Sprint(status, n.Running())
		}
		return all
	}
	before := statuses()
	for i := range 20 {
		w.Node(i%5).Command(keyRequest(nil), func(cell.Response) {})
		callJSON[api.KeyReply](t, w.Node((i+1)%5), keyRequest(nil))
		run(t, w, 730*time.Millisecond)
	}
	if !sameKey(w.Nodes()...) || statuses() != before {
		t.Fatal("rotations did not converge, caused a suspicion or moved an instance")
	}
	for _, n := range w.Nodes() {
		c := n.disk.cluster
		if _, err := seal.OpenEnvironment(c.Key, c.Epoch.Key, id.Workload, id.Digest, n.disk.bodies[id]); err != nil {
			t.Errorf("n%d has not re-encrypted its copy: %v", n.Index, err)
		}
	}
}

func TestCrashDuringRotationKeepsTheOnlyCopyOfSecrets(t *testing.T) {
	w := form(t, Options{Seed: 1, Cells: 3})
	run(t, w, 15*time.Second)
	id, n := applyFileOfSize(t, w, true, 5000), w.Node(0)
	for _, other := range w.Nodes()[1:] {
		w.Isolate(other)
	}
	for delay := range 12 {
		for range 40 {
			n.Command(keyRequest(nil), func(cell.Response) {})
		}
		run(t, w, time.Duration(delay)*time.Millisecond)
		n.Kill()
		if n.Boot(); !n.assembly.Bodies.Has(id) {
			t.Fatalf("a crash after %d ms lost the secrets", delay)
		}
		run(t, w, 6*time.Minute)
	}
}

func TestRevocationExpelsALiveCell(t *testing.T) {
	w := form(t, Options{Seed: 2, Cells: 3, Ed25519: true})
	run(t, w, 15*time.Second)
	applyFileOfSize(t, w, true, 5000)
	stolen, child, token := w.Node(2), bootedNode(w), defaultToken(t, w.Node(0))
	joinWith(t, child, stolen, token)
	until(t, w, time.Minute, "3 replicas", func() bool { return readyNow(w, "") == 3 && sameKey(w.Nodes()...) })
	respond(t, stolen, request(api.CodeAdmission, `{"action":"unlock"}`))
	run(t, w, time.Second)

	reply := callJSON[api.KeyReply](t, w.Node(0), keyRequest(stolen))
	if !slices.Equal(reply.Secrets, []string{"web: file /f"}) || !slices.Equal(reply.Admitted, []string{child.ID().String()}) {
		t.Errorf("reply: %+v", reply)
	}
	rest := []*Node{w.Node(0), w.Node(1), child}
	until(t, w, time.Second, "the cell to be dropped", func() bool { return sameKey(rest...) })
	if entries, _ := value(child, schema.EndpointKey(stolen.ID(), "web")); entries != 0 {
		t.Error("the revoked cell is still a backend")
	}
	for range 2 {
		until(t, w, time.Minute, "the failover", func() bool { return len(stolen.Running()) == 0 && readyNow(w, "") == 3 })
		run(t, w, 7*time.Minute)
		if !stolen.disk.cluster.Epoch.Key.IsZero() || len(stolen.Running()) > 0 || stolen.alarms()["critical"] == 0 {
			t.Fatal("the revoked cell has the new key, runs instances or shows no alarm")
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
	w := form(t, Options{Seed: 3, Cells: 14})
	run(t, w, 15*time.Second)
	for _, n := range w.Nodes()[1:] {
		n.PowerOff()
	}
	for _, n := range w.Nodes()[3:] {
		callJSON[api.KeyReply](t, w.Node(0), keyRequest(n))
	}
	epoch := w.Node(0).disk.cluster.Epoch
	w.Node(2).disk.snapshot, w.Node(2).disk.writes = nil, nil
	w.Node(1).Boot()
	w.Node(2).Boot()
	until(t, w, time.Minute, "one key", func() bool { return sameKey(w.Nodes()[:3]...) })
	if w.Node(0).disk.cluster.Epoch != epoch {
		t.Error("catching up caused a rotation")
	}
}

func TestTokenReconnectsACellThatKnowsNoMember(t *testing.T) {
	w := form(t, Options{Seed: 4, Cells: 2})
	run(t, w, 15*time.Second)
	away, fresh := w.Node(1), bootedNode(w)
	away.PowerOff()
	joinWith(t, fresh, w.Node(0), "")
	w.Node(0).PowerOff()
	callJSON[api.KeyReply](t, fresh, keyRequest(w.Node(0)))
	if away.Boot(); !joinWith(t, away, fresh, defaultToken(t, fresh)) {
		t.Fatal("connect failed")
	}
	until(t, w, time.Minute, "one key", func() bool { return sameKey(away, fresh) })
}

func TestRotationAndRevocationUnderPartitionsAndRestarts(t *testing.T) {
	for _, seed := range seeds(16) {
		t.Run(fmt.Sprint(seed), func(t *testing.T) { rotateUnderFaults(t, seed) })
	}
}

func rotateUnderFaults(t *testing.T, seed uint64) {
	w := form(t, Options{Seed: seed, Cells: 7})
	run(t, w, 15*time.Second)
	id, random, rest := applyFileOfSize(t, w, true, 5000), w.Random(), w.Nodes()[:5]
	network := w.Network()
	lossy := network
	lossy.Loss = 0.1
	w.SetNetwork(lossy)
	for range 40 {
		switch n := w.Node(random.IntN(7)); random.IntN(6) {
		case 0:
			sides := random.Uint32()
			w.Partition(func(i int) int { return int(sides >> i & 1) })
		case 1:
			n.Kill()
			w.After(time.Duration(random.IntN(20))*time.Second, n.Boot)
		case 2:
			n.Command(keyRequest(w.Node(5+random.IntN(2))), func(cell.Response) {})
		case 3:
			w.Unite()
		default:
			n.Command(keyRequest(nil), func(cell.Response) {})
		}
		run(t, w, time.Millisecond<<random.IntN(15))
		for _, n := range rest {
			for _, out := range w.Nodes()[5:] {
				if n.Up() && n.cell.Keyring().Revoked(out.ID()) && defaultToken(t, n) == api.FormatToken(join.Token(out.disk.cluster.Current())) {
					t.Fatalf("n%d has revoked n%d but uses its key", n.Index, out.Index)
				}
			}
		}
	}
	w.SetNetwork(network)
	w.Unite()
	run(t, w, 90*time.Second)
	callJSON[api.KeyReply](t, w.Node(0), keyRequest(w.Node(5)))
	callJSON[api.KeyReply](t, w.Node(1), keyRequest(w.Node(6)))
	until(t, w, 2*time.Minute, "one key, one ciphertext and 3 replicas", func() bool {
		stale := func(n *Node) bool { return !bytes.Equal(n.disk.bodies[id], rest[0].disk.bodies[id]) }
		return sameKey(rest...) && !slices.ContainsFunc(rest, stale) && readyNow(w, "") == 3
	})
}

func TestJoinTokensExpireAndCanBeRevoked(t *testing.T) {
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

func TestRotationReachesCellsBehindNAT(t *testing.T) {
	w := form(t, Options{Seed: 6, Cells: 5, NAT: []NATKind{Public, Public, Symmetric, Symmetric, PortRestricted}})
	run(t, w, time.Minute)
	for _, n := range w.Nodes() {
		callJSON[api.KeyReply](t, n, keyRequest(nil))
		until(t, w, time.Second, "one key", func() bool { return sameKey(w.Nodes()...) })
		run(t, w, 10*time.Second)
	}
}

// FuzzKeyOffer delivers arbitrary offers from an authenticated member, and the same bytes unencrypted, as a command
// and as a membership record.
func FuzzKeyOffer(f *testing.F) {
	f.Add(seal.Epoch{Key: seal.Key{1}, Number: 1}.Append([]byte{0}))
	f.Add([]byte("{}"))
	f.Add(bytes.Repeat([]byte{2}, 200))
	f.Fuzz(func(t *testing.T, offer []byte) {
		w := form(t, Options{Seed: 1, Cells: 2})
		from, to := w.Node(0), w.Node(1)
		shared, _ := from.disk.identity.Shared(to.disk.identity.Public())
		key := seal.Derive(shared, fmt.Sprintf("colloid v1 key exchange %016x %v", w.cluster, from.ID()))
		aead, _ := chacha20poly1305.NewX(key[:])
		public, nonce := from.disk.identity.Public(), make([]byte, aead.NonceSize())
		for _, rest := range [][]byte{offer, aead.Seal(nonce, nonce, offer, nil)} {
			to.Input(func(now clock.Instant) {
				to.cell.Do(now, func() { to.cell.Keyring().Receive(from.Address, append(public[:], rest...)) })
			})
		}
		respond(t, to, request(api.CodeKey, string(offer)))
		record := offer[:min(len(offer), 512)]
		publishOn(t, from, schema.MemberKey(from.ID(), record), string(record))
		until(t, w, time.Minute, "one key", func() bool { return sameKey(from, to) })
	})
}
