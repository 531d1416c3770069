package join

import (
	"bytes"
	"encoding/hex"
	"net/netip"
	"reflect"
	"testing"

	"colloid.net/meshd/mesh/seal"
	"colloid.net/test/compat"
)

// With fixed keys and entropy, both sides must send and accept the very bytes that a release sent.
func TestCompatibilityOfJoining(t *testing.T) {
	rows := map[string]string{
		"invitation": hex.EncodeToString(AppendInvitation(nil, cluster, 5)),
		"window":     hex.EncodeToString(AppendWindow(nil, Window{From: []netip.Prefix{netip.MustParsePrefix("10.0.0.0/8")}, End: 9})),
	}

	exchange := func(name string, joiner *Joiner, policy Policy) Welcome {
		reply, _ := answer(t, joiner.Request(), policy, accepted)
		rows[name+" request"] = hex.EncodeToString(bytes.TrimRight(joiner.Request(), "\x00"))
		rows[name+" reply"] = hex.EncodeToString(reply)
		welcome, err := joiner.Finish(reply)
		if err != nil {
			t.Fatalf("%s: %v", name, err)
		}
		return welcome
	}

	admit := func(name string, joiner *Joiner, policy Policy) {
		if welcome := exchange(name, joiner, policy); !reflect.DeepEqual(welcome, accepted) {
			t.Errorf("%s: got %+v, want %+v", name, welcome, accepted)
		}
	}

	locked := Policy{Key: cluster}
	admit("open", NewJoiner(chacha(1), hello, nil), Policy{Key: cluster, Open: true})
	admit("token", NewJoiner(chacha(1), hello, tokenOf(cluster)), locked)
	exchange("wrong token", NewJoiner(chacha(1), hello, tokenOf(seal.Key{9})), locked)

	public := *exchange("pending", NewJoiner(chacha(1), hello, nil), locked).Pending
	private := seal.Key{1: 7}
	code := CodeFor(private, public)
	rows["approval code"] = code.String()

	joiner, err := NewApprovalJoiner(chacha(1), hello, private, public)
	if err != nil {
		t.Fatal(err)
	}

	admit("approved", joiner, Policy{Key: cluster, Approved: func(c Code) bool { return c == code }})
	compat.Table(t, "join", rows)
}
