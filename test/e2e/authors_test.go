package e2e

import (
	"strings"
	"testing"

	"colloid.net/internal/testenv"
)

func TestChangesHaveAuthorsAndRemovedHostsLoseTheirKeys(t *testing.T) {
	testenv.Full(t)
	p := startTeam(t, 4)
	p.shell("colloid init root@host1 root@host2 root@host3 root@host4")
	p.shell("colloid trust add bob " + p.newKey("bob") + " --role admin")
	for _, name := range []string{"link-host1", "link-host2", "link-host3"} {
		p.shell("colloid trust add " + name + " " + p.newKey(name) + " --prefix shop-")
	}
	// The key of a project that only an admin may deploy is not in the roster.
	p.shell("colloid cluster policy add runnerd 'operator link-host4 " + p.newKey("link-host4") + " shop-*'")
	p.handOver("bob")

	p.step("events and journals name the signer", func() {
		p.write("web.conf", "spread web {\n  image registry.invalid/web@sha256:"+strings.Repeat("1", 64)+"\n  replicas 0\n}\n")
		p.shell("colloid apply -f web.conf")
		p.shell(as("bob", "colloid delete web; colloid cells drain host2 --detach; colloid cells uncordon host2"))

		p.await("colloid events | grep 'host2: bob signed the end of its drain'")
		p.shell("colloid events", "web: anna signed a change", "web: bob signed its deletion", "host2: bob signed a drain")
		p.awaitOn(p.host(3), `colloid cluster audit tail runnerd -n 100 >journal
			grep 'deletion of "spread.web" .* by bob' journal; grep 'statement "cell.*drain" .* by bob' journal`)
	})

	p.step("verify all hosts", func() {
		const journal = "/var/lib/colloid/runnerd/audit.log"
		p.shell("colloid cluster audit verify --all-hosts --save monday.json", "host1: runnerd: intact", "host4: runnerd: intact")
		p.shell("colloid --context default cluster audit verify --all-hosts --against monday.json")

		// A new journal is intact, but does not continue the saved checkpoint.
		p.on(p.host(4), "systemctl stop colloid-runnerd.socket colloid-runnerd; rm "+journal+"*; systemctl start colloid.target")
		p.shell("colloid cluster audit verify --all-hosts runnerd")
		p.expect(1, "colloid cluster audit verify --all-hosts --against monday.json --save tuesday.json",
			"host3: runnerd: intact", "host4: runnerd: CORRUPT", "host4: its journals have failed verification")
		p.shell("test ! -e tuesday.json")
	})

	p.step("remove hosts", func() {
		p.shell("colloid --ssh root@host4 cells leave", "removed the key link-host4")
		p.same("the key's lines", p.on(p.host(1), "grep -c link-host4 /etc/colloid/runnerd.policy || true"), "0")

		p.check(p.host(3).Replace(t.Context()))
		p.await("colloid cells | grep dead")
		p.shell("colloid cells replace host3", "removed the key link-host3")

		// Bob has no root key.
		p.handOver("bob")
		p.shell(as("bob", "colloid cells revoke host2"), "`colloid trust rm link-host2`")
		p.same("the link's keys", p.shell("colloid trust show 2>/dev/null | grep -o 'link-host[0-9]'"), "link-host1\nlink-host2\n")

		// Signing the state again for a new roster gives old changes no new author.
		p.same("the events of the drain", p.shell("colloid events | grep -c 'end of its drain'"), "1\n")
	})
}
