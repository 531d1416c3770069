package sim

import (
	"crypto/sha256"
	"encoding/binary"
	"slices"
	"time"

	"colloid.net/internal/trust"
	"colloid.net/internal/trust/trusttest"
	"colloid.net/internal/workload"
	"colloid.net/ipc/api"
	"colloid.net/meshd/cell"
	"colloid.net/meshd/clock"
	"colloid.net/meshd/controller"
	"colloid.net/meshd/mesh/wire"
	"colloid.net/meshd/store/schema"
)

// This file plays the operator of a cluster that requires signatures, as "colloid init" sets it up.

// admitInterval is how often the operator looks for machines with a new identity.
const admitInterval = 2 * time.Second

var (
	rootKey  = trusttest.Key("root")
	adminKey = trusttest.Private("admin")
)

// signing is what the operator has signed.
type signing struct {
	isRequired bool
	specs      map[trust.Digest]*workload.Spec
	// superseded holds, for each statement about a workload or a drain, the latest write through each cell that it replaces.
	superseded map[wire.Dot]map[wire.CellID]uint64
}

// terminal is the operator's CLI, connected to one machine.
type terminal struct{ *Node }

func (n *Node) terminal() terminal { return terminal{n} }

// RequireSignatures pins the root key on all machines of a formed cluster, and waits until every cell is admitted.
func (w *World) RequireSignatures() bool {
	w.signing = signing{true, map[trust.Digest]*workload.Spec{}, map[wire.Dot]map[wire.CellID]uint64{}}
	for _, n := range w.nodes {
		n.input(func(now clock.Instant) { n.cell.Do(now, func() { n.cell.Authority().SetPin(rootKey, nil) }) })
	}

	for _, s := range trusttest.Roster("root", trust.ID(w.cluster), 1) {
		w.nodes[0].terminal().store(s, nil)
	}
	w.After(100*time.Millisecond, func() { w.admitAll() })

	return w.wait(stateWithin, "BOOT-2", func() bool {
		return w.sameState() && !slices.ContainsFunc(w.nodes, func(n *Node) bool { return !n.terminal().hasAdmitted(n) })
	})
}

// admitAll signs the identity of each machine that a random member does not know to be admitted, for the rest of the run.
func (w *World) admitAll() {
	w.After(admitInterval, func() { w.admitAll() })
	if seed := w.nodes[w.random.IntN(len(w.nodes))]; seed.activeInCluster() {
		for _, n := range w.nodes {
			seed.terminal().admit(n)
		}
	}
}

func (n terminal) hasAdmitted(other *Node) bool {
	return len(n.trustStore().Heads[trust.PrefixAdmit+other.ID().String()]) > 0
}

func (n terminal) admit(other *Node) {
	if n.world.signing.isRequired && !n.hasAdmitted(other) {
		key := other.disk.identity.Public()
		n.store(n.sign(trust.PrefixAdmit+other.ID().String(), key[:]), nil)
	}
}

func (n *Node) trustStore() *trust.Store {
	store, _ := n.cell.Authority().TrustStore()
	return store
}

// saveTrust stands for meshd's saving of its trust store, which follows each change within a second.
func saveTrust(n *Node) {
	if n.world.signing.isRequired && n.cell != nil && !n.disk.full {
		n.disk.trustStore = n.trustStore().Clone()
	}
}

// loadTrust returns the saved trust store with the host's pin, or nil if the cluster requires no signatures.
func loadTrust(n *Node) *trust.Store {
	if !n.world.signing.isRequired {
		return nil
	}

	store := new(trust.Store)
	if n.disk.trustStore != nil {
		store = n.disk.trustStore.Clone()
	}
	store.Pin(rootKey)
	return store
}

// sign returns a statement that supersedes those which the node's cell shows, like the CLI.
func (n terminal) sign(subject string, value []byte) *trust.Statement {
	w, shown := n.world, n.trustStore()
	s := &trust.Statement{Subject: subject, Value: value, Header: trust.Header{
		Cluster: shown.Cluster, Epoch: shown.Epoch, Cell: trust.ID(n.ID()), Revision: uint64(w.now.Milliseconds()) + 1,
	}}
	s.Supersede(shown.Heads[subject])
	s.Stamp = trust.ID(s.Revision)

	if spec, err := workload.Decode(value); err == nil && s.IsWorkload() {
		s.Rollback = n.chooseRollback(subject)
		w.signing.specs[sha256.Sum256(value)] = spec
	}
	if schema.NeedsSignature([]byte(subject)) {
		w.signing.noteSuperseded(s, shown.Heads[subject])
	}

	if err := s.Sign(adminKey); err != nil {
		panic("sim: " + err.Error())
	}
	return s
}

func dotOf(s *trust.Statement) wire.Dot {
	return wire.Dot{Actor: wire.CellID(s.Cell), Sequence: uint64(s.Stamp)}
}

func (g *signing) noteSuperseded(s *trust.Statement, heads []*trust.Statement) {
	seen := map[wire.CellID]uint64{}
	for _, head := range heads {
		dot := dotOf(head)
		seen[dot.Actor] = max(seen[dot.Actor], dot.Sequence)
		for actor, sequence := range g.superseded[dot] {
			seen[actor] = max(seen[actor], sequence)
		}
	}

	seen[wire.CellID(s.Cell)] = uint64(s.Stamp) - 1
	g.superseded[dotOf(s)] = seen
}

// chooseRollback returns the digest of the current spec or, if that is unproven, of its own rollback revision.
func (n terminal) chooseRollback(key string) (digest trust.Digest) {
	var good trust.Digest
	if register, found := n.cell.Store().Get([]byte(schema.RolloutKey(schema.WorkloadName(key), schema.RolloutGood))); found {
		_, value, _ := register.Latest()
		good = sha256.Sum256(value)
	}

	for _, head := range n.trustStore().Heads[key] {
		if len(head.Value) == 0 {
			continue
		}

		digest = sha256.Sum256(head.Value)
		if digest == good || (head.Rollback == good && !good.IsZero()) {
			return good
		}
	}

	return digest
}

func (n terminal) store(s *trust.Statement, done func()) {
	n.Command(cell.Request{Code: api.CodeStatement, Payload: s.Encode()}, func(r cell.Response) {
		n.world.Tracef("n%d stores %s: %d %s", n.Index, s.Subject, r.Status, r.Text)
		if r.Errno == api.ErrorBusy && s.Subject == trust.SubjectRoster {
			n.next(func() { n.store(s, done) }) // unlike the CLI, it insists without signing the late change
		}
		if done != nil && r.Status == api.OK {
			n.next(done)
		}
	})
}

// next takes the next step of an operator's command, unless the cell has stopped meanwhile.
func (n *Node) next(step func()) {
	run := n.run
	n.world.After(time.Millisecond, func() {
		if n.run == run && n.awake() {
			step()
		}
	})
}

// write sends a write, and repeats it with a signature if the cell asks for one.
func (n terminal) write(code api.Code, request api.WriteRequest, done func(cell.Response)) {
	n.Command(cell.Request{Code: code, Payload: request.Append(nil)}, func(r cell.Response) {
		if r.Errno != api.ErrorUnsigned || !n.world.signing.isRequired {
			done(r)
			return
		}

		n.next(func() {
			request.Value = n.sign(request.Key, request.Value).Encode()
			n.Command(cell.Request{Code: api.CodeSignedWrite, Payload: request.Append(nil)}, done)
		})
	})
}

// declare signs and stores a value, and then calls done.
func (n terminal) declare(subject, value string, done func()) {
	n.next(func() { n.store(n.sign(subject, []byte(value)), done) })
}

// forget removes another cell from the cluster, with a signature if that needs one.
func (n terminal) forget(id wire.CellID, done func(cell.Response)) {
	request := cell.Request{Code: api.CodeForget, Payload: binary.BigEndian.AppendUint64(nil, uint64(id))}
	n.Command(request, func(r cell.Response) {
		if r.Errno != api.ErrorUnsigned {
			done(r)
			return
		}
		n.declare(trust.PrefixForget+id.String(), r.Text, func() { n.Command(request, done) })
	})
}

// setDrain drains a cell or, with the flag 0, uncordons it. It signs that if necessary.
func (n terminal) setDrain(id wire.CellID, flag byte, done func(cell.Response)) {
	n.Command(drainRequest(id, flag), func(r cell.Response) {
		if r.Errno != api.ErrorUnsigned || !n.world.signing.isRequired {
			done(r)
			return
		}

		value := "drain"
		if flag == 0 {
			value = ""
		}
		n.declare(schema.DrainKey(id), value, func() { done(cell.Response{Status: api.OK}) })
	})
}

// desired returns the store in which the node's cell finds its workloads. SAFE-4 checks it against what operators wrote.
func (n *Node) desired() controller.Reader { return n.cell.Host().Store() }

// statementIn returns the statement about a workload or a drain that a logged record holds, or nil.
func statementIn(record *wire.Record) *trust.Statement {
	if schema.FamilyOf(record.Name).ID != schema.FamilyTrust || len(record.Entries) == 0 {
		return nil
	}

	_, value, _, _ := wire.NextEntry(record.Entries)
	s, err := trust.DecodeVerified(slices.Concat(wire.ProofAt(record.Entries), value))
	if err != nil || !schema.NeedsSignature([]byte(s.Subject)) {
		return nil
	}
	return s
}

// workloadIn returns the key and value of a logged write of a workload, whether that is signed or not.
func workloadIn(record *wire.Record) (key string, value []byte, ok bool) {
	if s := statementIn(record); s != nil {
		return s.Subject, s.Value, s.IsWorkload()
	}

	_, value, _, _ = wire.NextEntry(record.Entries)
	return string(record.Name), value, schema.IsWorkload(record.Name)
}

// signedRollback returns the revision to which the operator has allowed a workload to return, or nil.
func (n terminal) signedRollback(key string) *workload.Spec {
	for _, head := range n.trustStore().Heads[key] {
		if spec := n.world.signing.specs[head.Rollback]; spec != nil {
			return new(*spec)
		}
	}
	return nil
}

// isRetired reports whether the operator's signatures no longer let a revision start.
func (n terminal) isRetired(one *wanted, spec *workload.Spec) bool {
	if !n.world.signing.isRequired || spec.InstanceDigest() == one.applied.InstanceDigest() {
		return false
	}

	rollback := n.signedRollback(one.key)
	return rollback == nil || rollback.InstanceDigest() != spec.InstanceDigest()
}
