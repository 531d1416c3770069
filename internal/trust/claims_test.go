package trust

import (
	"net/netip"
	"testing"

	"colloid.net/internal/workload"
)

func TestDeployKeyClaimsNothingOutsideItsPrefix(t *testing.T) {
	granted, other := netip.MustParseAddr("192.0.2.1"), netip.MustParseAddr("192.0.2.2")
	ci := Operator{Name: "ci", Role: RoleDeploy, Prefixes: []string{"ci-"}, Ports: []uint16{8080}, VIPs: []netip.Addr{granted}}
	alias := func(name string) []workload.Alias { return []workload.Alias{{Name: name}} }
	vip := func(a netip.Addr) workload.Spec {
		return workload.Spec{VIPs: []workload.VIP{{Address: a.As16(), Port: 80, Target: 80}}}
	}

	for name, test := range map[string]struct {
		spec    workload.Spec
		allowed bool
	}{
		"another's alias":              {workload.Spec{Aliases: alias("db")}, false},
		"an Internet name":             {workload.Spec{Aliases: alias("ci-x.example.com")}, false},
		"its own alias":                {workload.Spec{Aliases: alias("ci-db")}, true},
		"any alias in its network":     {workload.Spec{Networks: []string{"ci"}, Aliases: alias("db")}, true},
		"an alias in a shared network": {workload.Spec{Networks: []string{"ci", "default"}, Aliases: alias("db")}, false},
		"another's network":            {workload.Spec{Networks: []string{"shop"}}, false},
		"another's project":            {workload.Spec{Project: "shop"}, false},
		"a device":                     {workload.Spec{Container: workload.Container{Devices: []workload.Device{{Path: "/dev/sda"}}}}, false},
		"avoiding a foreign workload":  {workload.Spec{Avoid: []string{"db"}}, false},
		"avoiding its own workload":    {workload.Spec{Avoid: []string{"ci-db"}}, true},
		"a port":                       {workload.Spec{Ports: []workload.Port{{Host: 443, Container: 80}}}, false},
		"a granted port":               {workload.Spec{Ports: []workload.Port{{Host: 8080, Container: 80}}}, true},
		"an address":                   {vip(other), false},
		"a granted address":            {vip(granted), true},
	} {
		test.spec.Runtime, test.spec.Image, test.spec.Replicas = workload.RuntimeOCI, "example.com/app:1", 1
		value, err := workload.Encode(&test.spec)
		if err != nil {
			t.Errorf("%s: %v", name, err)
			continue
		}
		if err := ci.maySign(&Statement{Subject: "spread.ci-app", Value: value}); (err == nil) != test.allowed {
			t.Errorf("%s: got %v, want allowed %t", name, err, test.allowed)
		}
	}
}

func TestDeployKeyTakesNoMoreThanItsShare(t *testing.T) {
	ci := Operator{Name: "ci", Role: RoleDeploy, Prefixes: []string{"ci-"}, MaxMemory: 512, MaxVolumeSize: 1024}
	for settings, want := range map[string]struct{ asWritten, withLimits bool }{
		"image a; mem 512mb; priority -1":                               {true, true},
		"image a; mem 512mb; priority 1":                                {},
		"image a; mem 512mb; pids 4096":                                 {true, true},
		"image a; mem 512mb; pids 4097":                                 {},
		"process /a; mem 512mb":                                         {},
		"image a; mem 513mb":                                            {},
		"image a":                                                       {false, true},
		"image a; mem 64mb; replication sync; volume a /a size=1gb":     {true, true},
		"image a; mem 64mb; replication sync; volume a /a size=2gb":     {},
		"image a; mem 64mb; replication sync; volume a /a":              {false, true},
		"image a; mem 64mb; replication snapshot; volume a /a size=1gb": {},
	} {
		blocks, err := workload.Parse("test", []byte("stateful ci-app { "+settings+" }"))
		if err != nil {
			t.Fatal(err)
		}

		for _, isAllowed := range []bool{want.asWritten, want.withLimits} {
			value, invalid := workload.Encode(blocks[0].Spec)
			if err := ci.MayDeploy(blocks[0].Key(), value); invalid != nil || (err == nil) != isAllowed {
				t.Errorf("%s: got %v and %v, want %+v", settings, invalid, err, want)
			}
			ci.ApplyLimits(blocks[0].Spec)
		}
	}
}

func TestAProxyNeedsItsGrantAndItsPorts(t *testing.T) {
	plain := Operator{Name: "ci", Role: RoleDeploy, Prefixes: []string{"ci-"}, Ports: []uint16{80}}
	proxy := plain
	proxy.Proxy = true
	if !proxy.Extends(plain) || plain.Extends(proxy) {
		t.Error("only gaining the grant keeps all statements valid")
	}

	for settings, isAllowed := range map[string]bool{"port 80:80": true, "port 443:443": false} {
		blocks, err := workload.Parse("test", []byte("spread ci-app { image a; "+settings+" }"))
		if err != nil {
			t.Fatal(err)
		}

		value, _ := workload.Encode(blocks[0].Spec)
		if err := proxy.MayDeploy(blocks[0].Key(), value); (err == nil) != isAllowed {
			t.Errorf("%s: got %v", settings, err)
		}
	}
}

func TestDeployKeyGetsNoVisitorsOfOthers(t *testing.T) {
	ci := Operator{Name: "ci", Role: RoleDeploy, Prefixes: []string{"ci-"}, Hosts: []string{"ci.test"}, Ports: []uint16{80, 443}}
	for settings, isAllowed := range map[string]bool{
		"port 80:80":       false,
		"port 443:443":     false,
		"port 443:443/udp": true,
		"ingress ci.test port=80 forward_auth=ci-sso:80/": true,
		"ingress ci.test port=80 forward_auth=shop:80/":   false,
	} {
		blocks, err := workload.Parse("test", []byte("spread ci-app { image a; "+settings+" }"))
		if err != nil {
			t.Fatal(err)
		}

		value, _ := workload.Encode(blocks[0].Spec)
		if err := ci.MayDeploy(blocks[0].Key(), value); (err == nil) != isAllowed {
			t.Errorf("%s: got %v", settings, err)
		}
	}
}
