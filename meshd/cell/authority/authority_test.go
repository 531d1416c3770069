package authority

import (
	"errors"
	"fmt"
	"strings"
	"testing"
	"time"

	"colloid.net/internal/trust"
	"colloid.net/internal/trust/trusttest"
	"colloid.net/ipc/api"
	"colloid.net/meshd/clock"
	"colloid.net/meshd/controller"
	"colloid.net/meshd/controller/controllertest"
	"colloid.net/meshd/mesh/wire"
	"colloid.net/meshd/store/crdt"
	"colloid.net/meshd/store/schema"
)

const web = "spread.web"

// testCell is cell 1 of three, which requires no signatures yet.
type testCell struct {
	*controllertest.Host
	authority *Controller
}

func (*testCell) Reread(string)                   {}
func (*testCell) MembershipChanged()              {}
func (*testCell) HasState() bool                  { return true }
func (*testCell) Replacing(string, []byte) func() { return func() {} }
func (*testCell) KeyQuota() (used, limit int)     { return 0, 1000 }

func (c *testCell) WriteSigned(key string, value, proof []byte, done func(error)) {
	c.Merge(key, value, proof)
	done(nil)
}

func newCell() *testCell {
	c := &testCell{Host: controllertest.New(1, 2, 3)}
	c.authority = New(c, Config{})
	c.Register(c.authority.Registration())
	c.Run(time.Second)
	return c
}

// newSignedCell returns a cell that has pinned the key "root" and has its first roster, with the deployer "shop".
func newSignedCell() *testCell {
	c := newCell()
	c.authority.SetPin(trusttest.Key("root"), nil)
	c.receive(roster("root", 1, "shop")...)
	c.Run(transition + time.Second)
	return c
}

func roster(root string, epoch uint64, deployers ...string) []*trust.Statement {
	return trusttest.Roster(root, controllertest.ClusterID, epoch, deployers...)
}

func (c *testCell) sign(signer, subject, value string, edits ...func(*trust.Statement)) *trust.Statement {
	return trusttest.Sign(c.authority.trustStore, signer, subject, []byte(value), edits...)
}

// receive delivers statements as a peer would.
func (c *testCell) receive(statements ...*trust.Statement) {
	for _, s := range statements {
		c.Merge(schema.PrefixTrust+s.Slot(), s.Value, s.Encode()[:trust.ProofSize])
		c.Run(10 * time.Millisecond)
	}
}

// expectSpec checks the value that the other controllers see for a key.
func (c *testCell) expectSpec(t *testing.T, key, want string) {
	t.Helper()
	var got []byte
	if register, found := c.authority.Registers()[key]; found {
		got, _ = register.Live()
	}
	if string(got) != want {
		t.Errorf("%s is %q, want %q", key, got, want)
	}
}

func (c *testCell) expectAlarm(t *testing.T, want string) {
	t.Helper()
	if got := c.Alarms(); !strings.Contains(got, want) {
		t.Errorf("alarms: %q, want %q", got, want)
	}
}

func TestOnlyOperatorsChangeAWorkload(t *testing.T) {
	c := newSignedCell()
	c.receive(c.sign("admin", web, "v1"))
	c.expectSpec(t, web, "v1")

	c.Publish(web, []byte("unsigned"))
	c.receive(c.sign("intruder", web, "evil"), c.sign("shop", web, ""))
	c.expectSpec(t, web, "v1")
	if c.authority.Permits(web, []byte("evil")) || c.authority.Permits(web, nil) {
		t.Error("a spec or a deletion is permitted without an admin's signature")
	}
	if alarms := c.Alarms(); alarms != "" {
		t.Errorf("alarms before a new roster can have arrived: %q", alarms)
	}

	c.Run(alarmAfter + time.Second)
	c.expectAlarm(t, "critical: ignored a signed change of "+web)
}

func TestForgedStatementsAreNotStored(t *testing.T) {
	c := newSignedCell()
	s := c.sign("admin", web, "v1")
	key, proof := schema.PrefixTrust+s.Slot(), s.Encode()[:trust.ProofSize]
	otherKey := schema.PrefixTrust + c.sign("admin", "spread.db", "v1").Slot()

	foreign := c.sign("admin", web, "v1", func(s *trust.Statement) { s.Cluster++ })
	for name, outcome := range map[string]crdt.Outcome{
		"a changed value":             c.Merge(key, []byte("v2"), proof),
		"another statement's slot":    c.Merge(otherKey, s.Value, proof),
		"another cluster's statement": c.Merge(key, foreign.Value, foreign.Encode()[:trust.ProofSize]),
	} {
		if !outcome.Forged {
			t.Errorf("%s: %+v, want it to be forged", name, outcome)
		}
	}

	if !c.Merge(key, s.Value, proof).Changed {
		t.Error("the original statement was not stored")
	}
}

func TestStatementMayArriveBeforeItsRoster(t *testing.T) {
	c := newSignedCell()
	c.receive(c.sign("admin", web, "v1", func(s *trust.Statement) { s.Epoch = 2 }))
	c.expectSpec(t, web, "")
	c.receive(roster("root", 2)...)
	c.expectSpec(t, web, "v1")
}

// The keys of a first sync arrive in any order, and a hostile peer may send the old roster first.
func TestSyncingCellIgnoresStatementsOfAReplacedRoster(t *testing.T) {
	c := newCell()
	c.Local.Booting, c.Local.Authoritative, c.Local.MayStart = true, false, false
	c.receive(roster("root", 1)...)
	c.receive(c.sign("admin", web, "old epoch", func(s *trust.Statement) { s.Epoch = 1 }))
	if c.authority.Permits(web, []byte("unsigned")) {
		t.Error("an unsigned spec is permitted while the statements wait")
	}

	c.receive(roster("root", 2)...)
	c.Local.Booting, c.Local.Authoritative, c.Local.MayStart = false, true, true
	c.Run(time.Second)
	if epoch := c.authority.trustStore.Epoch; epoch != 2 {
		t.Errorf("the epoch is %d, want 2", epoch)
	}

	c.expectSpec(t, web, "")
}

// `colloid trust init` signs the existing workloads, but the roster may overtake those statements.
func TestUnsignedWorkloadsOutliveTheFirstRosterBriefly(t *testing.T) {
	c := newCell()
	c.Publish(web, []byte("v1"))
	c.Publish("spread.db", []byte("v1"))
	c.receive(roster("root", 1)...)
	c.Run(transition / 2)
	c.expectSpec(t, web, "v1")
	c.receive(c.sign("admin", web, "v1"))
	c.Run(transition)
	c.expectSpec(t, web, "v1")
	c.expectSpec(t, "spread.db", "")
}

func TestPinnedRootCannotBeReplacedByAPeer(t *testing.T) {
	c := newCell()
	c.authority.SetPin(trusttest.Key("root"), nil)
	c.receive(roster("intruder", 1)...)
	c.receive(c.sign("admin", web, "evil", func(s *trust.Statement) { s.Epoch = 1 }))
	c.expectSpec(t, web, "")
	c.expectAlarm(t, "critical: deployments are paused on this host")
}

func TestBrokenPolicyKeepsTheVerifiedRevision(t *testing.T) {
	c := newSignedCell()
	c.receive(c.sign("admin", web, "v1"))
	c.authority.SetPin(trusttest.Key("root"), errors.New("trust.policy: syntax error"))
	c.receive(c.sign("admin", web, "v2"))
	c.expectSpec(t, web, "v1")
	c.expectAlarm(t, "critical: trust.policy: syntax error")

	c.authority.SetPin(trusttest.Key("root"), nil)
	c.expectSpec(t, web, "v2")
}

func TestBrokenFirstPolicyRaisesAnAlarm(t *testing.T) {
	c := newCell()
	c.authority.SetPin(trust.Key{}, errors.New("trust.policy: syntax error"))
	c.expectAlarm(t, "critical: trust.policy: syntax error")
}

func TestAdmissionAndRevocationNeedAnAdmin(t *testing.T) {
	c := newSignedCell()
	admit := func(signer string, id wire.CellID) { c.receive(c.sign(signer, trust.PrefixAdmit+id.String(), "1")) }
	admit("admin", 1)
	admit("admin", 2)
	admit("shop", 3)
	if !c.authority.Admitted(2) || c.authority.Admitted(3) {
		t.Errorf("admitted by the admin: %v, by a deployer: %v", c.authority.Admitted(2), c.authority.Admitted(3))
	}

	revocation := func(signer string) []byte {
		return c.sign(signer, trust.PrefixRevoke+wire.CellID(2).String(), "1").Encode()
	}
	if c.authority.ProvesRevocation(2, revocation("shop")) || c.authority.ProvesRevocation(3, revocation("admin")) {
		t.Error("a deployer's revocation, or that of another cell, was accepted")
	}
	if c.authority.MayRevoke(2) {
		t.Error("a cell may be revoked without a statement")
	}
	if !c.authority.ProvesRevocation(2, revocation("admin")) || !c.authority.MayRevoke(2) {
		t.Error("the admin's revocation was not accepted")
	}
}

func TestBundleJudgeTellsDelayFromSkew(t *testing.T) {
	const late = 5 * time.Minute
	stopping := trust.Limits{StopOnStale: true, StopOnSkew: true}
	for name, test := range map[string]struct {
		limits  trust.Limits
		offsets []time.Duration // of consecutive bundles
		silence time.Duration   // after the last one
		want    verdict
	}{
		"on time":                 {stopping, []time.Duration{0, 0}, time.Second, verdict{}},
		"old bundle from disk":    {stopping, []time.Duration{late}, 0, verdict{stale: true}},
		"always late":             {trust.Limits{}, []time.Duration{late, late}, 0, verdict{skewed: true}},
		"from the future":         {stopping, []time.Duration{-late}, 0, verdict{skewed: true, stop: true}},
		"clock corrected":         {stopping, []time.Duration{late, late, 0}, 0, verdict{}},
		"outage":                  {trust.Limits{}, []time.Duration{0}, late, verdict{silent: true, stale: true}},
		"outage with stop policy": {stopping, []time.Duration{0}, late, verdict{silent: true, stale: true, stop: true}},
	} {
		judge, now := bundleJudge{enabled: true, limits: test.limits}, clock.Instant(time.Hour)
		for _, offset := range test.offsets {
			now = now.Add(trust.BundleInterval)
			judge.arrived(sample{now, offset})
			judge.verdict = judge.judge(now)
		}

		if got := judge.judge(now.Add(test.silence)); got != test.want {
			t.Errorf("%s: %+v, want %+v", name, got, test.want)
		}
	}
}

func TestAdmissionNamesTheFullKey(t *testing.T) {
	c := newSignedCell()
	admitted, sameID := trust.Key{7: 2, 31: 1}, trust.Key{7: 2, 31: 9}
	c.receive(c.sign("admin", trust.PrefixAdmit+trust.ID(2).String(), string(admitted[:])))

	if c.authority.Impersonates(2, admitted) || !c.authority.Impersonates(2, sameID) {
		t.Error("the admission does not tell two keys with one ID apart")
	}
}

func TestCellThatMissedADeletionRaisesAnAlarm(t *testing.T) {
	c := newSignedCell()
	c.receive(c.sign("admin", web, "v1"))
	c.receive(c.sign("admin", "", "", trust.Range{First: web, Last: web, Floor: 2}.Fill))
	c.expectSpec(t, web, "v1")
	c.expectAlarm(t, "declared deleted")

	c.receive(c.sign("admin", web, "", func(s *trust.Statement) { s.Revision = 3 }))
	c.expectSpec(t, web, "")
}

func TestRevisionThatOutlivesItsKeyIsCritical(t *testing.T) {
	c := newSignedCell()
	c.receive(c.sign("shop", "spread.shop-back", "v1"))
	c.receive(roster("root", 2)...)
	c.Run(transition + time.Second)
	c.expectAlarm(t, "critical: spread.shop-back was signed by a key that has been removed")

	c.receive(c.sign("admin", "spread.shop-back", "", func(s *trust.Statement) { s.Revision, s.Floor, s.Seen = 1, 0, nil }))
	c.expectSpec(t, "spread.shop-back", "")
	if alarms := c.Alarms(); alarms != "" {
		t.Errorf("alarms after a deletion that does not name the revision: %q", alarms)
	}
}

// The admin has read the workload before its last change.
func TestAChangeThatANewRosterUndoesRaisesAnAlarm(t *testing.T) {
	c := newSignedCell()
	stamped := func(stamp trust.ID, epoch uint64) func(*trust.Statement) {
		return func(s *trust.Statement) { s.Stamp, s.Epoch = stamp, epoch }
	}

	c.receive(c.sign("admin", web, "stopped", stamped(10, 1)))
	c.receive(c.sign("admin", web, "stopped", stamped(10, 2)))
	c.receive(c.sign("admin", web, "started", stamped(20, 1)))
	c.receive(roster("root", 2)...)
	c.expectSpec(t, web, "stopped")
	c.Run(alarmAfter + time.Second)
	c.expectAlarm(t, "critical: discarded a change of "+web)

	c.receive(c.sign("admin", web, "started", stamped(30, 2)))
	if alarms := c.Alarms(); alarms != "" {
		t.Errorf("alarms after the change was repeated: %q", alarms)
	}
}

func TestRevisionOfARemovedKeyDoesNotSpread(t *testing.T) {
	c := newSignedCell()
	late := c.sign("shop", "spread.shop-back", "v1")
	c.receive(roster("root", 2)...)
	c.receive(late) // from a cell that was cut off
	c.expectSpec(t, "spread.shop-back", "")
}

func TestASignaturePermitsOneTransferUntilItIsWithdrawn(t *testing.T) {
	const subject = trust.PrefixTransfer + "shop-0"
	signed := api.Transfer{Unit: 1, Owner: 2, Backup: "b1", Source: "shop-0", Target: "shop-0"}
	other := signed
	other.Source = "bank-0"

	c := newSignedCell()
	may := c.authority.MayTransfer
	c.receive(c.sign("shop", subject, signed.String()))
	if may(signed.StreamName(), 2, 1) {
		t.Error("a deploy key has permitted a transfer")
	}

	c.receive(c.sign("admin", subject, signed.String()))
	c.Run(time.Hour)
	if !may(signed.StreamName(), 2, 1) {
		t.Error("the signed transfer is refused")
	}
	if may(other.StreamName(), 2, 1) || may(signed.StreamName(), 3, 1) || may(signed.StreamName(), 2, 3) {
		t.Error("the signature covers another volume, owner or unit")
	}

	c.receive(c.sign("admin", subject, ""))
	if may(signed.StreamName(), 2, 1) {
		t.Error("the permission outlasts its restore")
	}
}

func TestASignedReadPermitsNoOverwrite(t *testing.T) {
	read := api.Transfer{Unit: 1, Owner: 2, Backup: "b1", Source: "shop-0", Target: "shop-0", Reader: 3}.String()
	c := newSignedCell()
	c.receive(c.sign("admin", trust.PrefixTransfer+"shop-0", read))
	c.receive(c.sign("admin", trust.PrefixRead+"0000000000000003", "99999999999"))

	a := c.authority
	if a.SignedTransfer("shop-0", 3) != read || !a.MayReadBackups(3) {
		t.Error("the signed reads are refused")
	}
	if a.MayRestore(3) || a.MayReadBackups(2) || a.SignedTransfer("shop-0", 2)+a.SignedTransfer("bank-0", 3) != "" {
		t.Error("the signatures cover an overwrite, another reader or another volume")
	}
}

// A cell that is restored from a backup has forgotten its own statements. Its next one takes their place in the store, and
// replaces less than they did.
func TestCellsAgreeWhetherOrNotTheySawAForgottenStatement(t *testing.T) {
	witness, latecomer := newSignedCell(), newSignedCell()
	through := func(cell trust.ID) func(*trust.Statement) {
		return func(s *trust.Statement) { s.Cell = cell }
	}

	first := witness.sign("admin", web, "v1", through(2))
	witness.receive(first)
	forgotten := witness.sign("admin", web, "v2", through(3))
	witness.receive(forgotten)

	next := latecomer.sign("admin", web, "v3", through(3), func(s *trust.Statement) { s.Revision = forgotten.Revision + 1 })
	witness.receive(next)
	latecomer.receive(first, next)

	for name, c := range map[string]*testCell{"the witness": witness, "the latecomer": latecomer} {
		if got := c.authority.Registers()[web].Values(); fmt.Sprintf("%s", got) != "[v1 v3]" {
			t.Errorf("%s has %q, want a conflict between v1 and v3", name, got)
		}
	}
}

func TestARosterWaitsForAChangeThatCameAfterItsAdminHadRead(t *testing.T) {
	c := newSignedCell()
	stamped := func(stamp trust.ID, epoch uint64) func(*trust.Statement) {
		return func(s *trust.Statement) { s.Stamp, s.Epoch = stamp, epoch }
	}
	store := func(s *trust.Statement) (errno uint16) {
		c.authority.statementCommand(s.Encode(), func(r controller.Response) { errno = r.Errno })
		c.Run(10 * time.Millisecond)
		return errno
	}

	c.receive(c.sign("admin", web, "stopped", stamped(10, 1)))
	store(c.sign("admin", web, "stopped", stamped(10, 2)))
	c.receive(c.sign("admin", web, "started", stamped(20, 1)))

	next := roster("root", 2)
	if errno := store(next[0]); errno != api.ErrorBusy {
		t.Fatalf("the roster got the errno %d", errno)
	}

	store(c.sign("admin", web, "started", stamped(20, 2)))
	for _, s := range next {
		if errno := store(s); errno != 0 {
			t.Fatalf("%s got the errno %d", s.Subject, errno)
		}
	}
	c.expectSpec(t, web, "started")
}
