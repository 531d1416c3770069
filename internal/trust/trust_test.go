package trust_test

import (
	"bytes"
	"crypto/sha256"
	"encoding/json"
	"math/rand/v2"
	"os"
	"reflect"
	"slices"
	"testing"

	"colloid.net/internal/canonjson"
	"colloid.net/internal/trust"
	"colloid.net/internal/trust/trusttest"
	"colloid.net/internal/workload"
)

var sign = trusttest.Sign

func add(t *testing.T, l *trust.Store, all ...*trust.Statement) *trust.Store {
	t.Helper()
	for _, s := range all {
		if _, err := l.Add(s); err != nil {
			t.Fatal(s.Subject, err)
		}
	}
	return l
}

func newStore(t *testing.T) *trust.Store {
	return add(t, &trust.Store{Root: trusttest.Key("root")}, trusttest.Roster("root", 7, 2, "shop")...)
}

func encode(t *testing.T, s workload.Spec) []byte {
	s.Runtime, s.Image, s.Replicas = workload.RuntimeOCI, "example.com/a:1", 1
	raw, err := workload.Encode(&s)
	if err != nil {
		t.Fatal(err)
	}
	return raw
}

// The vectors were made with Python's json module and OpenSSL.
func TestPublishedVectors(t *testing.T) {
	var vectors []struct {
		Message   string
		Statement json.RawMessage
	}

	text, _ := os.ReadFile("testdata/vectors.json")
	if err := json.Unmarshal(text, &vectors); err != nil {
		t.Fatal(err)
	}

	for _, v := range vectors {
		var s trust.Statement
		err := canonjson.Unmarshal(v.Statement, &s)
		message, _ := s.Message()
		raw := s.Encode()
		if _, invalid := trust.Decode(raw); err != nil || invalid != nil || string(message) != v.Message {
			t.Fatalf("%s: %v, %v", message, err, invalid)
		}

		for i := range raw {
			raw[i] ^= 1
			if _, err := trust.Decode(raw); err == nil {
				t.Errorf("%s: byte %d is not signed", s.Subject, i)
			}
			raw[i] ^= 1
		}
	}
}

func TestStoreRefusesUnauthorizedStatements(t *testing.T) {
	l, v := newStore(t), []byte("x")
	add(t, l, sign(l, "shop", "spread.shop-web", v))
	next := trusttest.Key("evil")
	theft := encode(t, workload.Spec{Stateful: true, Group: "db", Volumes: []workload.Volume{{Name: "d", MountPath: "/d"}}})

	for name, s := range map[string]*trust.Statement{
		"unknown key":      sign(l, "evil", "spread.web", v),
		"other prefix":     sign(l, "shop", "spread.web", nil),
		"other volume":     sign(l, "shop", "stateful.shop-x", theft),
		"deployer admits":  sign(l, "shop", "admit.shop", v),
		"deployer exempts": sign(l, "shop", "spread.shop-web", v, func(s *trust.Statement) { s.Freeze = 1 }),
		"other cluster":    sign(l, "admin", "spread.web", v, func(s *trust.Statement) { s.Cluster++ }),
		"future epoch":     sign(l, "admin", "spread.web", v, func(s *trust.Statement) { s.Epoch++ }),
		"admin as root":    sign(l, "admin", "root", next[:]),
		"old roster":       trusttest.Roster("root", 7, 1)[0],
		"removed operator": trusttest.Roster("root", 7, 1, "evil")[2],
	} {
		if _, err := l.Add(s); err == nil {
			t.Errorf("%s was accepted", name)
		}
	}
}

func TestControlPlaneMemberIsNoAdmin(t *testing.T) {
	const cell = "0123456789abcdef"
	l := add(t, &trust.Store{Root: trusttest.Key("root")}, trusttest.ControlRoster(7, 1, trust.Digest{1}, "member")...)

	for subject, rightful := range map[string]string{
		trust.SubjectRoster: "root", trust.SubjectFreeze: "admin", "volume.db-0.rm." + cell: "admin",
		trust.PrefixAdmit + cell: "admin", trust.PrefixRevoke + cell: "admin",
	} {
		if err := l.Authorize(sign(l, rightful, subject, nil)); err != nil {
			t.Errorf("%s may not sign %s: %v", rightful, subject, err)
		}
		if l.Authorize(sign(l, "member", subject, nil)) == nil {
			t.Errorf("a member may sign %s", subject)
		}
	}
}

func TestStoresConvergeInAnyOrder(t *testing.T) {
	random, base := rand.New(rand.NewPCG(1, 2)), newStore(t)
	for range 8 {
		var all []*trust.Statement
		for range 20 { // each writer has seen some of the earlier writes
			l := base.Clone()
			for _, s := range all {
				if random.IntN(3) > 0 {
					add(t, l, s)
				}
			}
			all = append(all, sign(l, "admin", "spread.web", nil, func(s *trust.Statement) { s.Cell = trust.ID(len(all)) }))
		}

		want := add(t, newStore(t), all...).Heads
		random.Shuffle(len(all), reflect.Swapper(all))
		if got := add(t, newStore(t), all...).Heads; !reflect.DeepEqual(got, want) {
			t.Fatal("the heads depend on the order")
		}
	}
}

func TestScheduledRunsNeedNoSignature(t *testing.T) {
	l, job := newStore(t), workload.Spec{Job: true, Restart: workload.RestartNever, Schedule: "@daily"}
	add(t, l, sign(l, "admin", "job.a", encode(t, job)))
	job.Schedule, job.Run = "", 5
	if err := l.Permits("job.a", encode(t, job)); err != nil {
		t.Error(err)
	}
	if job.Arguments = []string{"evil"}; l.Permits("job.a", encode(t, job)) == nil {
		t.Error("an altered run is permitted")
	}
}

func TestRunOfAJobWithATimeZoneNeedsNoSignature(t *testing.T) {
	l, job := newStore(t), workload.Spec{Job: true, Restart: workload.RestartNever, Schedule: "@daily", TimeZone: "Europe/Berlin"}
	add(t, l, sign(l, "admin", "job.a", encode(t, job)))

	job.Schedule, job.TimeZone, job.Run = "", "", 5
	if err := l.Permits("job.a", encode(t, job)); err != nil {
		t.Error(err)
	}
}

func FuzzDecode(f *testing.F) {
	f.Add(trusttest.Roster("root", 7, 1)[1].Encode())
	f.Fuzz(func(t *testing.T, raw []byte) {
		_ = new(trust.ID).UnmarshalText(raw)
		if s, err := trust.Decode(raw); err == nil && !bytes.Equal(s.Encode(), raw) {
			t.Fatal("a statement has two encodings")
		}
	})
}

func BenchmarkDecode(b *testing.B) {
	raw := sign(new(trust.Store), "admin", "spread.web", make([]byte, 200)).Encode()
	for b.Loop() {
		trust.Decode(raw)
	}
}

func TestDisabledKeyIsNoOperatorButItsWorkloadsStay(t *testing.T) {
	l, spec := newStore(t), encode(t, workload.Spec{})
	earlier := sign(l, "shop", "spread.shop-web", spec)
	disabling := func(signer string) *trust.Statement {
		s := trust.Disabling(l.Cluster, trusttest.Key("shop"), 5)
		_ = s.Sign(trusttest.Private(signer))
		return s
	}

	if _, err := l.Add(disabling("admin")); err == nil {
		t.Error("an admin can disable a key, and so a stolen admin key could disable all others")
	}

	add(t, l, disabling("root"), earlier)
	add(t, l, trusttest.Roster("root", 7, 3, "shop")...) // from a change that did not know of the removal
	_, isOperator := l.Operator(trusttest.Key("shop"))
	if isOperator || len(l.Operators()) != 1 || l.AuthorizeChange(trusttest.Key("shop"), "spread.shop-web", spec) == nil {
		t.Errorf("the key is still an operator: %v", l.Operators())
	}
	if err := l.Permits("spread.shop-web", spec); err != nil {
		t.Errorf("its workload: %v", err)
	}

	add(t, l, trusttest.Roster("root", 7, 6, "shop")...)
	if add(t, l, disabling("root")).IsDisabled(trusttest.Key("shop")) {
		t.Error("a replay disables a key that was added again")
	}
}

func TestAdminCanSupersedeEveryRevisionOfADeployKey(t *testing.T) {
	const key = "spread.shop-web"
	for _, revision := range []uint64{1 << 52, 1<<53 - 1} {
		l := newStore(t)
		_, _ = l.Add(sign(l, "shop", key, encode(t, workload.Spec{}), func(s *trust.Statement) { s.Revision = revision }))
		_, _ = l.Add(sign(l, "shop", "", nil, trust.Range{First: key, Last: key, Floor: revision - 1}.Fill))

		deletion := &trust.Statement{Subject: key, Cluster: 7, Epoch: 2, Revision: l.Floor(key) + 1}
		deletion.Supersede(l.Heads[key])
		if err := deletion.Sign(trusttest.Private("admin")); err != nil {
			t.Fatalf("delete revision %d: %v", revision, err)
		}
		if err := add(t, l, deletion).Permits(key, nil); err != nil {
			t.Errorf("after revision %d: %v", revision, err)
		}
	}
}

func TestRollbackRevisionMustFitTheRole(t *testing.T) {
	const key = "spread.shop-web"
	plain, own := encode(t, workload.Spec{}), encode(t, workload.Spec{Project: "shop"})
	foreign := encode(t, workload.Spec{Project: "bank"})
	naming := func(spec []byte) func(*trust.Statement) {
		return func(s *trust.Statement) { s.Rollback = sha256.Sum256(spec) }
	}

	l := newStore(t)
	add(t, l, sign(l, "shop", key, plain, naming(own)))
	if err := l.Permits(key, own); err != nil {
		t.Errorf("a revision within the role: %v", err)
	}

	// Neither a second statement nor an admin who copies the digest makes the revision valid.
	for _, signer := range []string{"shop", "shop", "admin"} {
		add(t, l, sign(l, signer, key, plain, naming(foreign)))
		if l.Permits(key, foreign) == nil || slices.Contains(l.History[key], sha256.Sum256(foreign)) {
			t.Errorf("signed by %s, a revision beyond the role counts as signed", signer)
		}
	}

	add(t, l, sign(l, "admin", key, foreign))
	for range 2 {
		add(t, l, sign(l, "shop", key, plain, naming(foreign)))
		if err := l.Permits(key, foreign); err != nil {
			t.Errorf("the admin's revision that the key has replaced: %v", err)
		}
	}
}
