package runnerd_test

import (
	"fmt"
	"io"
	"net"
	"net/netip"
	"os"
	"os/exec"
	"slices"
	"strings"
	"syscall"
	"testing"
	"time"

	v1 "github.com/google/go-containerregistry/pkg/v1"
	"github.com/vishvananda/netlink"
	"golang.org/x/sys/unix"

	"colloid.net/internal/testenv"
	"colloid.net/internal/workload"
	"colloid.net/ipc/runnerpb"
	"colloid.net/runnerd"
	"colloid.net/runnerd/record"
	"colloid.net/runnerd/runnerdtest"
)

// inOwnNetwork reruns the test in a child with new network and mount namespaces. It returns true in the child.
func inOwnNetwork(t *testing.T) bool {
	t.Helper()
	const variable = "RUNNERD_TEST_OWN_NETWORK"
	if os.Getenv(variable) != "" {
		loopback, err := netlink.LinkByName("lo")
		if err == nil {
			err = netlink.LinkSetUp(loopback)
		}
		if err != nil {
			t.Fatal(err)
		}
		return true
	}

	testenv.Needs(t, testenv.NetworkNamespaces)

	command := exec.Command("/proc/self/exe", "-test.run", "^"+t.Name()+"$", "-test.v")
	command.Env = append(os.Environ(), variable+"=1")
	command.SysProcAttr = &syscall.SysProcAttr{Unshareflags: unix.CLONE_NEWNET | unix.CLONE_NEWNS, Pdeathsig: syscall.SIGKILL}
	output, err := command.CombinedOutput()
	if err != nil {
		t.Errorf("%v\n%s", err, output)
	}
	if strings.Contains(string(output), "--- SKIP") {
		t.Skip(string(output))
	}

	return false
}

func podAddresses(t *testing.T, i *runnerpb.Instance) (ipv4, ipv6 netip.Addr) {
	t.Helper()
	ipv4, _ = netip.AddrFromSlice(i.Address)
	ipv6, _ = netip.AddrFromSlice(i.AddressIpv6)
	if !ipv4.Is4() || !ipv6.Is6() {
		t.Fatalf("addresses %v and %v", ipv4, ipv6)
	}
	return ipv4, ipv6
}

// answer returns the response of the server at an address.
func answer(at netip.AddrPort) (string, error) {
	conn, err := net.DialTimeout("tcp", at.String(), time.Second)
	if err != nil {
		return "", err
	}
	defer conn.Close()

	_ = conn.SetDeadline(time.Now().Add(time.Second))
	fmt.Fprint(conn, "GET / HTTP/1.0\r\n\r\n")
	text, err := io.ReadAll(io.LimitReader(conn, 1000))
	return string(text), err
}

// This covers TCP readiness, published ports, a runnerd crash and cleanup.
// Covers: F158.
func TestContainersHaveANetwork(t *testing.T) {
	testenv.Full(t)
	if !inOwnNetwork(t) {
		return
	}

	c := newContainers(t, "allow_unlimited true")
	c.replacePolicy(fmt.Sprintf("registry %s { http true; private true }\nallow_unlimited true\npod_bridge pods0\n"+
		"pod_network 10.99.0.0/28 fd00:99::/64\n", c.registry.Host))
	d := c.daemon(0)
	d.Run(t)
	client := d.Connect()

	// The container is not ready until it starts listening, after a delay.
	spec := c.spec(v1.Config{Entrypoint: []string{"sh", "-c"}},
		"cat /etc/resolv.conf /etc/hosts; sleep 0.5; mkdir /www; echo hello > /www/index.html; httpd -f -p 80 -h /www")
	spec.Ports = []workload.Port{{Host: 8080, Container: 80}}
	id := client.Start("spread.web", 0, spec)
	i := client.Await(id, ready)

	ipv4, ipv6 := podAddresses(t, i)
	if !netip.MustParsePrefix("10.99.0.0/28").Contains(ipv4) || !netip.MustParsePrefix("fd00:99::/64").Contains(ipv6) {
		t.Errorf("%v and %v", ipv4, ipv6)
	}

	for _, want := range []string{"nameserver 10.99.0.1\nnameserver fd00:99::1\n", ipv4.String() + " web-0-00000000\n"} {
		if !strings.Contains(c.log(id), want) {
			t.Errorf("lacks %q: %s", want, c.log(id))
		}
	}

	reachable := func() {
		t.Helper()
		for _, at := range []netip.AddrPort{netip.AddrPortFrom(ipv4, 80), netip.AddrPortFrom(ipv6, 80),
			netip.MustParseAddrPort("127.0.0.1:8080")} {
			if text, err := answer(at); !strings.Contains(text, "hello") {
				t.Errorf("%s: %q %v", at, text, err)
			}
		}
	}

	reachable()

	// A second container can reach the first. A third requests a port that is in use.
	second := c.spec(v1.Config{Entrypoint: []string{"sh", "-c"}},
		fmt.Sprintf("wget -q -O - http://%s/ http://[%s]/ && sleep 1000", ipv4, ipv6))
	other := client.Start("spread.client", 0, second)
	t.Cleanup(func() {
		if t.Failed() {
			t.Log(c.log(other))
		}
	})

	testenv.Eventually(t, "an answer in the second container", func() bool {
		return strings.Contains(c.log(other), "hello\nhello\n")
	})
	third := c.spec(v1.Config{Entrypoint: []string{"sh", "-c"}}, "sleep 1000")
	third.Ports = []workload.Port{{Host: 8080, Container: 81}}
	refused := client.Start("spread.third", 0, third)
	client.Until("the reason", func() bool {
		return strings.Contains(client.Locked(refused).GetReason(), "port 8080/tcp is published by container "+id.String())
	})
	client.Stop(refused, 0)
	client.AwaitGone(refused)

	d.Kill()
	reachable()

	// This is the state of a runnerd that dies before it has heard that the container runs.
	state, err := record.Load(c.instanceFile(id, "state"))
	if err != nil {
		t.Fatal(err)
	}
	state.Set("phase", "launching")
	state.SetInt("ready", 0)
	delete(state, "own_address")
	delete(state, "own_address_ipv6")
	if err := record.Keep(c.instanceFile(id, "state"), state); err != nil {
		t.Fatal(err)
	}

	d.Run(t)
	client = d.Connect()

	again, _ := podAddresses(t, client.Await(id, ready))
	if again != ipv4 {
		t.Errorf("%v became %v", ipv4, again)
	}

	reachable()
	for _, id := range []runnerd.InstanceID{id, other} {
		client.Stop(id, 0)
		client.AwaitGone(id)
	}

	testenv.Eventually(t, "the container network to be removed", func() bool { // cleanup is asynchronous
		links, _ := netlink.LinkList()
		return len(links) == 1 && len(c.mounts()) == 0
	})
}

// An update's new container gets its network while the old one still runs and holds their published port.
func TestNetworkIsBuiltBeforeThePredecessorExits(t *testing.T) {
	testenv.Full(t)
	if !inOwnNetwork(t) {
		return
	}

	c := newContainers(t, "")
	c.replacePolicy(fmt.Sprintf("registry %s { http true; private true }\nallow_unlimited true\npod_bridge pods0\n", c.registry.Host))
	client := c.connect()
	spec := c.spec(v1.Config{Entrypoint: []string{"sh", "-c"}}, "mkdir /www; echo $VERSION > /www/index.html; httpd -f -p 80 -h /www")
	spec.Ports = []workload.Port{{Host: 8080, Container: 80}}
	prepare := func(version string) runnerd.InstanceID {
		spec.Environment = []string{"VERSION=" + version}
		m := runnerdtest.StartOf(t, "spread.web", 0, spec)
		m.PrepareOnly, m.StartsSoon = true, true
		client.Send(&runnerpb.Command{Body: &runnerpb.Command_Start{Start: m}})
		client.AwaitPrepared(runnerdtest.IDOf(m.Id), 1)
		return runnerdtest.IDOf(m.Id)
	}
	links := func() (indexes []int) {
		all, _ := netlink.LinkList()
		for _, link := range all {
			if link.Type() == "veth" || link.Type() == "bridge" {
				indexes = append(indexes, link.Attrs().Index)
			}
		}
		return indexes
	}

	old := client.Start("spread.web", 0, spec)
	client.Await(old, ready)
	prepare("second")
	before := links()

	client.Stop(old, 0)
	client.AwaitGone(old)
	next := client.Start("spread.web", 0, spec)
	client.Await(next, ready)
	if after := links(); len(before) != 3 || !slices.Equal(after, []int{before[0], before[2]}) {
		t.Errorf("the interfaces were %v and are %v; want the same bridge and the prepared port", before, after)
	}
	if text, err := answer(netip.MustParseAddrPort("127.0.0.1:8080")); !strings.Contains(text, "second") {
		t.Errorf("the published port answers %q, %v", text, err)
	}

	client.Withdraw(prepare("abandoned"))
	client.Stop(next, 0)
	testenv.Eventually(t, "no interfaces", func() bool { return len(links()) == 0 })
}
