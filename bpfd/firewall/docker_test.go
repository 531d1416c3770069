package firewall

import (
	"os/exec"
	"strings"
	"testing"

	"github.com/google/nftables"

	"colloid.net/internal/testenv/netnstest"
)

func TestRemoveLeavesDockersChainAsItWas(t *testing.T) {
	if _, err := exec.LookPath("nft"); err != nil {
		t.Skip("needs nft (the Debian package nftables)")
	}

	host := netnstest.NewRouter(t)
	run := func(script string) string {
		var output []byte
		host.Do(func() (err error) {
			output, err = exec.Command("nft", script).Output()
			return err
		})
		return string(output)
	}

	// The administrator has added one of the two rules.
	run(`table ip filter { chain DOCKER-USER {}
		chain FORWARD { type filter hook forward priority 0; policy drop; jump DOCKER-USER; iifname "colloid*" counter accept; }; }`)
	before := run("list table ip filter")

	host.Do(func() error {
		passDockerPolicy(new(nftables.Conn), nftables.TableFamilyIPv4)
		return nil
	})
	if got := run("list table ip filter"); strings.Count(got, "colloid*") != 2 {
		t.Fatalf("want one rule for each direction:\n%s", got)
	}

	host.Do(Remove)
	if got := run("list table ip filter"); got != before {
		t.Errorf("got\n%s\nwant\n%s", got, before)
	}
}
