package sim

import (
	"encoding/json"
	"net/netip"
	"slices"
	"strings"
	"testing"
	"time"

	"colloid.net/ipc/api"
	"colloid.net/meshd/cell"
	"colloid.net/meshd/cell/admission"
	"colloid.net/meshd/mesh/overlay"
	"colloid.net/meshd/mesh/wire"
	"colloid.net/meshd/store/schema"
)

func withoutToken(_ *Node, c *cell.Config) { c.JoinToken = nil }

func withWindow(_ *Node, c *cell.Config) {
	c.JoinToken, c.JoinWindow, c.LocalNetworks = nil, 15*time.Minute, []netip.Prefix{netip.MustParsePrefix("10.0.0.0/8")}
}

// separate boots cells that are each a cluster of one.
func separate(t *testing.T, cells int, configure func(*Node, *cell.Config)) *World {
	w := world(t, Options{Seed: 1, Cells: cells, Configure: configure})
	for _, n := range w.Nodes() {
		n.Boot()
	}
	run(t, w, time.Second)
	return w
}

// call waits for the reply to a request, checks its error number and lets the result spread.
func call(t *testing.T, n *Node, errno uint16, r cell.Request) cell.Response {
	t.Helper()
	var reply *cell.Response
	n.Command(r, func(r cell.Response) { reply = &r })
	until(t, n.world, time.Minute, "a reply", func() bool { return reply != nil })
	if reply.Errno != errno {
		t.Fatalf("n%d: error %d %q, want %d", n.Index, reply.Errno, reply.Text, errno)
	}

	run(t, n.world, 2*time.Second)
	return *reply
}

func connectTo(seed *Node) cell.Request {
	return cell.Request{Code: api.CodeConnect, Addresses: []netip.AddrPort{seed.Address}}
}

func startupTo(seed *Node) cell.Request {
	r := connectTo(seed)
	r.Startup = true
	return r
}

func admit(r api.AdmissionRequest) cell.Request {
	payload, _ := json.Marshal(r)
	return cell.Request{Code: api.CodeAdmission, Payload: payload}
}

// joinAtStartup retries each seed until it is in the node's cluster, as --join does.
func joinAtStartup(n *Node, seeds ...*Node) {
	if len(seeds) == 0 {
		return
	}

	n.Command(startupTo(seeds[0]), func(r cell.Response) {
		rest := slices.Clone(seeds[1:])
		if r.Status != api.OK {
			rest = append(rest, seeds[0])
		}
		n.world.After(time.Second, func() { joinAtStartup(n, rest...) })
	})
}

func TestApprovalOnAnyMemberAdmitsOneJoiner(t *testing.T) {
	t.Parallel()
	w := separate(t, 4, func(n *Node, c *cell.Config) {
		if n.Index >= 2 {
			c.JoinToken = nil
		}
	})

	seed, member, joiner, late := w.Node(0), w.Node(1), w.Node(2), w.Node(3)
	call(t, member, 0, connectTo(seed))
	approval := func(n *Node) cell.Request {
		_, code, _ := strings.Cut(call(t, n, api.ErrorPending, connectTo(seed)).Text, "cells approve ")
		return admit(api.AdmissionRequest{Action: api.AdmissionApprove, Code: strings.Trim(code, "`")})
	}

	approve := approval(joiner)
	call(t, late, api.ErrorInvalid, approve) // another cluster
	call(t, member, 0, approve)
	approve = approval(late)
	call(t, joiner, 0, connectTo(seed))
	call(t, joiner, 0, connectTo(member))

	call(t, member, 0, approve)
	run(t, w, admission.ApprovalLifetime)
	call(t, late, api.ErrorPending, connectTo(seed))
}

func TestJoinWindows(t *testing.T) {
	t.Parallel()
	w := separate(t, 5, withWindow)
	first, second := w.Node(0), w.Node(1)
	call(t, second, 0, connectTo(first))
	call(t, w.Node(2), 0, connectTo(second))
	run(t, w, 14*time.Minute)
	first.Kill()
	first.Boot()
	run(t, w, time.Minute)
	call(t, w.Node(3), api.ErrorPending, connectTo(first))

	only := []netip.Prefix{netip.PrefixFrom(w.Node(3).Address.Addr(), 32)}
	call(t, second, 0, admit(api.AdmissionRequest{Action: api.AdmissionUnlock, From: only, For: time.Minute}))
	call(t, w.Node(4), api.ErrorPending, connectTo(first))
	call(t, w.Node(3), 0, connectTo(first))

	call(t, second, 0, admit(api.AdmissionRequest{Action: api.AdmissionUnlock}))
	run(t, w, 20*time.Minute)
	if first.alarms()["warning"] != 1 {
		t.Errorf("alarms %v, want a warning about the open window", first.alarms())
	}

	call(t, w.Node(4), 0, connectTo(first))
}

func TestLockWinsOverConcurrentWrites(t *testing.T) {
	t.Parallel()
	for _, other := range []string{api.AdmissionLock, api.AdmissionUnlock} {
		w := separate(t, 3, withWindow)
		call(t, w.Node(1), 0, connectTo(w.Node(0)))
		w.Node(0).Command(admit(api.AdmissionRequest{Action: api.AdmissionLock}), func(cell.Response) {})
		call(t, w.Node(1), 0, admit(api.AdmissionRequest{Action: other}))

		for _, n := range w.Nodes()[:2] {
			call(t, w.Node(2), api.ErrorPending, connectTo(n))
			var status api.Status
			err := json.Unmarshal(call(t, n, 0, request(api.CodeStatus, "")).Payload, &status)
			if err != nil || len(status.Conflicts) > 0 || status.Cell.Join != "locked" {
				t.Errorf("lock and %s: %+v, %v", other, status, err)
			}
		}
	}
}

// Covers: BOOT-2.
func TestFreshHostsInAnyPatternFormOneCluster(t *testing.T) {
	t.Parallel()
	for _, seed := range seeds(60) {
		options := Options{Seed: seed, Cells: 3 + int(seed/4%6)}
		if seed&1 == 0 {
			options.Configure = withWindow
		}

		w := world(t, options)
		names := make([][]*Node, options.Cells)
		for i := range names {
			from, to := i, (i+1)%len(names) // a ring, or a tree with random directions
			if seed&2 == 0 {
				if to = w.Random().IntN(max(i, 1)); w.Random().IntN(2) == 0 {
					from, to = to, from
				}
			}

			if from != to {
				names[from] = append(names[from], w.Node(to))
			}
		}

		spread := []time.Duration{time.Millisecond, 2 * time.Second, 20 * time.Second}[w.Random().IntN(3)]
		for i, n := range w.Nodes() {
			n.disk.latency = time.Duration(1+w.Random().IntN(150)) * time.Millisecond
			w.After(time.Duration(w.Random().Int64N(int64(spread))), func() {
				n.Boot()
				joinAtStartup(n, names[i]...)
			})
		}

		all := circle{w: w}
		until(t, w, spread+40*time.Second, "one cluster", all.one)
		if run(t, w, 15*time.Second); !all.one() {
			t.Fatalf("seed %d: the cluster split again: %s", seed, all.describe())
		}
	}
}

func TestRestartedSeedDoesNotStrandItsJoiner(t *testing.T) {
	t.Parallel()
	w := separate(t, 3, nil)
	seed, joiner := w.Node(0), w.Node(1)
	joiner.Connect(seed)
	until(t, w, time.Second, "admission", func() bool { return joiner.cell.Joined() })
	seed.Kill()
	seed.Boot()
	joinAtStartup(seed, w.Node(2))
	until(t, w, 30*time.Second, "one cluster", (&circle{w: w}).one)
}

func TestStartupJoinDoesNotMoveALockedOrConfiguredCluster(t *testing.T) {
	t.Parallel()
	for _, locked := range []bool{true, false} {
		w := separate(t, 3, withWindow)
		member, outsider := w.Node(1), w.Node(2)
		call(t, member, 0, connectTo(w.Node(0)))
		outsider.Set("spread.theirs", Spec(1, "/bin/a"), api.ExpectAny, nil)
		if locked {
			call(t, member, 0, admit(api.AdmissionRequest{Action: api.AdmissionLock}))
		} else {
			member.Set("spread.ours", Spec(1, "/bin/a"), api.ExpectAny, nil)
		}

		run(t, w, time.Second)
		call(t, member, api.ErrorExists, startupTo(outsider))
	}
}

func TestMembersFindEachOtherAfterAllAddressesChange(t *testing.T) {
	t.Parallel()
	for _, seed := range seeds(10) {
		w := form(t, Options{Seed: seed, Cells: 3})
		run(t, w, 30*time.Second)
		w.options.Configure = withoutToken
		clear(w.byAddr)

		for i, n := range w.Nodes() {
			n.PowerOff()
			n.Address = netip.AddrPortFrom(netip.AddrFrom4([4]byte{10, 9, 9, byte(i + 1)}), wire.Port)
			w.byAddr[n.Address] = n
		}

		for i, n := range w.Nodes() {
			if n.Boot(); i > 0 {
				joinAtStartup(n, w.Node(0))
			}
		}

		until(t, w, 15*time.Second, "one cluster", func() bool { return w.Formed() && addressesKnown(w) })
	}
}

func addressesKnown(w *World) bool {
	for _, n := range w.Nodes() {
		for _, peer := range w.Nodes() {
			if m := n.cell.Members().Get(peer.ID()); peer != n && (m == nil || m.Address != peer.Address) {
				return false
			}
		}
	}
	return true
}

// Two members have only unusable addresses for each other, so they must look each other up through peers.
// Covers: ROUTE-2.
func TestLookupFindsMembersWithWrongAddresses(t *testing.T) {
	t.Parallel()
	w := form(t, Options{Seed: 1, Cells: 5})
	run(t, w, 30*time.Second)
	a, b := w.Node(1), w.Node(2)
	nowhere := netip.MustParseAddrPort("10.9.9.9:12421")
	for _, m := range []*overlay.Member{a.cell.Members().Get(b.ID()), b.cell.Members().Get(a.ID())} {
		m.Address, m.Candidates = nowhere, []schema.Candidate{{Address: nowhere}}
	}
	until(t, w, 15*time.Second, "working addresses", func() bool { return addressesKnown(w) })
}

func TestAddressThatPeersReachIsAdvertised(t *testing.T) {
	t.Parallel()
	w := form(t, Options{Seed: 1, Cells: 3, Configure: func(_ *Node, c *cell.Config) {
		c.Addresses = slices.Insert(c.Addresses, 0, schema.Candidate{Address: netip.MustParseAddrPort("10.0.2.15:12421")})
	}})
	w.Node(0).Set("spread.web", Spec(3, "/bin/a"), api.ExpectAny, nil)
	run(t, w, 15*time.Second)

	for _, n := range w.Nodes() {
		_, raw := value(w.Node(0), n.EndpointKey("spread.web"))
		if endpoint, err := schema.ParseCellEndpoint([]byte(raw)); err != nil || endpoint.Address != n.Address.Addr() {
			t.Errorf("n%d advertises %v, want %v (%v)", n.Index, endpoint.Address, n.Address.Addr(), err)
		}
	}
}

func TestRebootedCellFollowsItsMergedCluster(t *testing.T) {
	t.Parallel()
	w := separate(t, 3, nil)
	w.Node(2).Set("spread.web", Spec(1, "/bin/a"), api.ExpectAny, nil)
	w.Node(1).Connect(w.Node(0))
	run(t, w, 15*time.Second)
	w.Node(1).Kill()
	joinAtStartup(w.Node(0), w.Node(2))
	run(t, w, 5*time.Second)
	w.Node(1).Boot()
	until(t, w, 30*time.Second, "one cluster", (&circle{w: w}).one)
}
