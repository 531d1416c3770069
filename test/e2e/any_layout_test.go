package e2e

import (
	"context"
	"fmt"
	"os"
	"regexp"
	"strings"
	"testing"

	"colloid.net/internal/testenv"
	"colloid.net/test/cluster"
)

// Two hosts are behind different NATs, and the only reachable one comes last.
func TestHostsJoinInAnyOrder(t *testing.T) {
	testenv.Full(t)
	needHosts(t)
	t.Parallel()
	f := startHostsIn(t, 3, cluster.Layout{Sites: []cluster.Site{{Hosts: 1, NAT: true}, {Hosts: 1, NAT: true}}})
	f.shell("colloid init root@host1 --packages v1")

	const traces = `grep -c 'host[23]' colloid.cluster || true; colloid trust show; colloid cluster token ls`
	before := f.shell(traces)
	f.expect(1, "colloid cells add root@host2", "in either direction", "root@host2 was not added")
	f.same("the cluster after a failed join", f.shell(traces), before)
	f.on(f.host(2), "! grep -h '^[a-z]' /etc/colloid/*.policy")
	f.shell("colloid cluster diff")

	f.shell("colloid cells add root@host2 root@host3", "root@host2 is a member", "root@host3 is a member")
	f.shell("colloid cluster diff")

	f.awaitPaths(6, `host\d +host\d +\S+s +\S+:\d+( +(direct|punched|relayed via host3)){2} +-`)
}

// awaitPaths waits until a number of the lines of "network check" match a pattern.
func (f hostsFixture) awaitPaths(count int, pattern string) {
	f.t.Helper()
	line := regexp.MustCompile("(?m)^" + pattern + "$")
	f.wait("the paths "+pattern, func(context.Context) error {
		if text := f.shell("colloid network check"); len(line.FindAllString(text, -1)) != count {
			return fmt.Errorf("got:\n%s", text)
		}
		return nil
	})
}

// host1 and host2 have public addresses that come before their private ones. host3 has IPv4 only for the laptop, and host2
// has no IPv6.
func TestHostsJoinByTheBestAddress(t *testing.T) {
	testenv.Full(t)
	needHosts(t)
	t.Parallel()
	f := startHosts(t, 3)
	const public = "ip address add 203.0.113.%d dev lo; ip route add 203.0.113.0/24 dev eth0 src 203.0.113.%[1]d\n"
	f.on(f.host(1), fmt.Sprintf(public, 1)+"ip address add 2001:db8::1/64 dev eth0 nodad")
	f.on(f.host(2), fmt.Sprintf(public, 2))
	f.on(f.host(3), fmt.Sprintf(`ip address add 2001:db8::3/64 dev eth0 nodad
		ip route add %s dev eth0; ip route add %s dev lo; ip route add %s dev lo; ip route add 203.0.113.0/24 dev lo`,
		f.hosts.Operator(), f.host(1).Address, f.host(2).Address))

	f.shell("colloid init root@host1 --packages v1; colloid cells add root@host2 root@host3")
	f.awaitPaths(2, `host[12] +host[12] +\S+ +10\.77\S+ +direct +direct +-`)
	f.awaitPaths(2, `host[13] +host[13] +\S+ +\[2001:db8\S+ +direct +direct +-`)
	f.awaitPaths(2, `host[23] +host[23] .* relayed via host1 +relayed via host1 +-`)
}

// The third cell reaches both others, and is neither's home relay.
func TestSyncVolumeThroughARelay(t *testing.T) {
	testenv.Full(t)
	t.Parallel()
	if !inPrivateMounts(t) {
		return
	}

	routers := []cluster.Router{cluster.NoRouter, cluster.NoRouter, cluster.NoRouter}
	options := cluster.Options{Routers: routers, Helpers: append(syncHelpers, "bpfd")}
	f := &syncCounter{fixture: startWith(t, options)}
	watch(t, f.Cluster)
	f.allow()
	f.run(f.Cells[0], 0, "apply", "-f", f.file(syncSettings))
	f.served(f.Running(), "ok")
	f.wait("the workload to start", func(context.Context) error { return os.WriteFile(f.markerPath(), nil, 0o644) })

	owner, far := f.owner, f.Cells[0]
	if far == owner {
		far = f.Cells[1]
	}

	f.must(owner.Deafen(far), far.Deafen(owner))
	f.wait("the replicas to use the relay", func(ctx context.Context) error {
		text, err := owner.Command(ctx, "network", "check")
		if err == nil && !strings.Contains(text, "tunnel, relayed via") {
			err = fmt.Errorf("got:\n%s", text)
		}
		return err
	})

	// The volume is ok only while the far replica is current.
	f.must(os.WriteFile(f.markerPath(), make([]byte, 4<<20), 0o644), shellIn(owner.Directory, "sync -f mountd/groups/db-0/live"))
	f.served(f.Running(), "ok")
}
