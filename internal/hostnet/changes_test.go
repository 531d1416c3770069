package hostnet

import (
	"os"
	"testing"

	"github.com/google/nftables"

	"colloid.net/internal/testenv"
)

func TestChangesOfRulesAndForwardingAreAnnounced(t *testing.T) {
	testenv.EnterNamespace(t)
	const forwarding = "/proc/sys/net/ipv4/ip_forward"
	var changes Changes
	expect := func(what string, err error) {
		t.Helper()
		if err != nil {
			t.Fatal(err)
		}
		if first, second := changes.Occurred(), changes.Occurred(); !first || second {
			t.Errorf("after %s, two calls return %v and %v", what, first, second)
		}
	}
	expect("the start", os.WriteFile(forwarding, []byte(off), 0))

	var conn nftables.Conn
	conn.AddTable(&nftables.Table{Name: "test", Family: nftables.TableFamilyINet})
	expect("a new table", conn.Flush())
	conn.FlushRuleset()
	expect("a flush", conn.Flush())

	for _, value := range []string{onByUs, off} {
		expect("a change of forwarding", os.WriteFile(forwarding, []byte(value), 0))
	}
}
