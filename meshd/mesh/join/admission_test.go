package join

import (
	"bytes"
	"net/netip"
	"testing"
	"time"

	"colloid.net/meshd/mesh/seal"
)

func TestApprovalIsBoundToBothKeys(t *testing.T) {
	var approved Code
	policy := Policy{Key: cluster, Approved: func(c Code) bool { return c == approved }}
	try := func(j *Joiner, err error) Welcome {
		t.Helper()
		if err != nil {
			t.Fatal(err)
		}

		reply, _ := answer(t, j.Request(), policy, accepted)
		w, err := j.Finish(reply)
		if err != nil || w.Pending != nil && len(reply) != replyHeadSize+dhSize {
			t.Fatalf("reply of %d bytes: %v", len(reply), err)
		}

		return w
	}

	public, private := *try(NewJoiner(chacha(1), hello, nil), nil).Pending, seal.Key{1: 7}
	if try(NewApprovalJoiner(chacha(1), hello, private, public)).Pending == nil {
		t.Fatal("admitted without approval")
	}

	approved = CodeFor(private, public)
	if try(NewApprovalJoiner(chacha(1), hello, seal.Key{1: 8}, public)).Pending == nil {
		t.Error("another key used the approval")
	}
	if try(NewApprovalJoiner(chacha(1), hello, private, public)).Key != cluster {
		t.Error("not admitted after approval")
	}

	typo := approved
	typo[0]++
	if !approved.Matches(cluster) || approved.Matches(seal.Key{9}) || typo.Matches(cluster) {
		t.Error("a code must match only its cluster, and only without typos")
	}
	if _, err := NewApprovalJoiner(chacha(1), hello, private, PublicKey{}); err == nil {
		t.Error("accepted a low-order key")
	}
}

func TestWindowIsClosedOnAClockFarBehind(t *testing.T) {
	now := time.Unix(1e9, 0)
	w := NewWindow(now, time.Hour, nil)
	for offset, want := range map[time.Duration]bool{-time.Hour: false, -time.Minute: true, 0: true, time.Hour: false} {
		if w.Open(now.Add(offset)) != want {
			t.Errorf("at %v: want open = %t", offset, want)
		}
	}
}

func FuzzAdmission(f *testing.F) {
	f.Add(AppendWindow(nil, Window{From: []netip.Prefix{netip.MustParsePrefix("fd00::/8")}, End: 9}))
	f.Add(AppendInvitation(nil, cluster, 5))
	f.Add([]byte(Code{1}.String()))

	f.Fuzz(func(t *testing.T, raw []byte) {
		if w, err := ParseWindow(raw); err == nil && !bytes.Equal(AppendWindow(nil, w), raw) {
			t.Error("window does not round-trip")
		}
		if _, ok := ParseInvitation(raw, seal.Key{9}); ok {
			t.Error("accepted an invitation made with another key")
		}

		if code, err := ParseCode(string(raw)); err == nil {
			if again, _ := ParseCode(code.String()); again != code {
				t.Error("code does not round-trip")
			}
		}
	})
}
