package runnerd_test

import (
	"crypto/sha256"
	"os"
	"strings"
	"testing"
	"time"

	"colloid.net/internal/testenv"
	"colloid.net/internal/trust"
	"colloid.net/internal/trust/trusttest"
	"colloid.net/internal/workload"
	"colloid.net/ipc/grant"
	"colloid.net/ipc/runnerpb"
	"colloid.net/runnerd/runnerdtest"
)

func TestCompromisedMeshdStartsOnlySignedRevisions(t *testing.T) {
	testenv.Full(t)
	h, l := newHost(t), &trust.Store{Root: trusttest.Key("root")}
	if err := os.WriteFile(h.policy+".trust", []byte("root "+l.Root.String()), 0o644); err != nil {
		t.Fatal(err)
	}

	s := h.open()
	client, slot := runnerdtest.Attach(t, s), uint32(0)
	send := func(all ...*trust.Statement) *trust.Statement {
		for _, s := range all {
			l.Add(s)
			client.Send(&runnerpb.Command{Body: &runnerpb.Command_Statement{Statement: s.Encode()}})
		}
		return all[0]
	}

	plain, _ := workload.EncodeEnvironment(&workload.Environment{Variables: []workload.Variable{{Name: "A", Value: "signed"}}})
	revision := func(n uint8) *runnerpb.Start {
		spec := runnerdtest.Spec(h.binary, "sleep")
		spec.Generation, spec.Update.AutoRollback = n, true
		spec.EnvironmentDigest = workload.EnvironmentDigest(nil, "web", plain)
		slot++
		m := runnerdtest.StartOf(t, "spread.web", slot, spec)
		m.Environment = []string{"A=signed"}
		return m
	}

	signed := func(signer string, n uint8) *trust.Statement {
		return trusttest.Sign(l, signer, "spread.web", revision(n).Spec, func(s *trust.Statement) {
			s.Rollback = sha256.Sum256(revision(n - 1).Spec)
		})
	}

	expect := func(m *runnerpb.Start, refusal string) {
		t.Helper()
		client.Send(&runnerpb.Command{Body: &runnerpb.Command_Start{Start: m}})
		if id := runnerdtest.IDOf(m.Id); refusal == "" {
			client.Await(id, ready)
		} else if got := client.Await(id, runnerpb.InstanceState_INSTANCE_DENIED).Reason; !strings.Contains(got, refusal) {
			t.Fatalf("denied with %q, want %q", got, refusal)
		}
	}

	send(trusttest.Roster("evil", 7, 9, "web")...)
	send(trusttest.Roster("root", 7, 1)...)
	send(signed("web", 1))
	expect(revision(1), "no signature")
	first := send(signed("admin", 1))
	expect(revision(1), "")
	swapped := revision(1)
	swapped.Environment = []string{"A=forged"}
	expect(swapped, "differ")
	send(signed("admin", 3))
	expect(revision(2), "")

	// Neither a restart nor a lost pin file forgets anything.
	s.Close()
	os.Remove(h.policy + ".trust")
	client = runnerdtest.Attach(t, h.open())
	send(first, signed("admin", 4))
	expect(revision(1), "retired")
	expect(revision(4), "no signature")
	expect(revision(3), "")
}

// `colloid trust recover` returns when meshd has passed on the new roster, so runnerd must not be later than that.
func TestRosterOfANewPinAppliesAtOnce(t *testing.T) {
	testenv.Full(t)
	h := newHost(t)
	h.timing.PolicyCheck = time.Hour
	h.writePolicy("exec *")

	client := runnerdtest.Attach(t, h.open())
	id := client.Start("spread.box", 0, runnerdtest.Spec(h.binary, "sleep"))
	client.Await(id, ready)

	for round, root := range []string{"first", "replacement"} {
		pin := "root " + trusttest.Key(root).String()
		if err := os.WriteFile(h.policy+".trust", []byte(pin), 0o644); err != nil {
			t.Fatal(err)
		}

		for _, s := range trusttest.Roster(root, 7, uint64(round+1)) {
			client.Send(&runnerpb.Command{Body: &runnerpb.Command_Statement{Statement: s.Encode()}})
		}

		permission := grantBy(t, trusttest.Private("admin"), grant.Command{Arguments: []string{"true"}})
		request := &runnerpb.Exec{Arguments: []string{"true"}, Grant: permission}
		file, err := client.Attach(id, &runnerpb.Attach{What: &runnerpb.Attach_Exec{Exec: request}})
		if err != nil {
			t.Fatalf("exec as the admin of the %s root key: %v", root, err)
		}
		newSession(t, file).exit()
	}
}
