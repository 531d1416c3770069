package network

import (
	"net/netip"
	"testing"
	"time"

	"golang.org/x/net/dns/dnsmessage"

	"colloid.net/internal/workload"
	"colloid.net/ipc/clusternet"
	"colloid.net/meshd/network/dns"
	"colloid.net/meshd/store/schema"
)

// resolve returns the IPv4 address that the local container gets for a name. It is invalid if there is none.
func (c *testCell) resolve(t *testing.T, name string) netip.Addr {
	t.Helper()
	question := dnsmessage.Question{Name: dnsmessage.MustNewName(name + "."), Type: dnsmessage.TypeA, Class: dnsmessage.ClassINET}
	m := dnsmessage.Message{Questions: []dnsmessage.Question{question}}
	query, err := m.Pack()
	if err != nil {
		t.Fatal(err)
	}

	reply, _ := dns.Respond(c.network.Names().For(clusternet.Addr(containerOn(local))), query, false, 0, nil)
	if m.Unpack(reply) != nil || len(m.Answers) == 0 {
		return netip.Addr{}
	}
	return netip.AddrFrom4(m.Answers[0].Body.(*dnsmessage.AResource).A)
}

// nginx resolves its upstreams only when it starts, and exits if one has no address.
func TestNameOfAnOnlyContainerKeepsItsAddress(t *testing.T) {
	c := newCell()
	deploy := func(instances states, replicas uint16) {
		c.deploy("my-shop-web", instances)
		spec := &workload.Spec{Runtime: workload.RuntimeOCI, DockerCompatible: true, Replicas: replicas}
		spec.Project, spec.ProjectSpelling, spec.Aliases = "my-shop", "my_shop", []workload.Alias{{Name: "web"}}
		c.specs["my-shop-web"] = spec
		c.changed("my-shop-web")
		c.Run(time.Second)
	}
	expect := func(when string, want netip.Addr) {
		t.Helper()
		for _, name := range []string{"my-shop-web-1", "my_shop-web-1"} {
			if got := c.resolve(t, name); got != want || !got.IsValid() {
				t.Errorf("%s, %s has the address %v, want %v", when, name, got, want)
			}
		}
	}

	c.deploy("proxy", states{local: schema.EndpointReady})
	deploy(nil, 1)
	service := c.resolve(t, "web")
	expect("before its start", service)

	deploy(states{lowPeer: schema.EndpointReady}, 1)
	expect("while it runs", service)
	deploy(states{highPeer: schema.EndpointReady}, 1)
	expect("after a failover", service)

	deploy(states{highPeer: schema.EndpointReady}, 2)
	expect("with two replicas", clusternet.Addr(containerOn(highPeer)))

	c.deploy("proxy", nil)
	deploy(states{local: schema.EndpointReady}, 1)
	expect("in the container itself", clusternet.Addr(containerOn(local)))
}
