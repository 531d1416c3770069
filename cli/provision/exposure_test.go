package provision

import (
	"fmt"
	"strings"
	"testing"

	"colloid.net/cli/firewall"
	"colloid.net/internal/workload"
)

func TestPlanNamesThePortsThatANewHostOpens(t *testing.T) {
	blocks, err := workload.Parse("test", []byte("spread nodered { image a; port 1880:80; port 127.0.0.1:1881:81; port 192.168.1.2:1882:82 }"))
	if err != nil {
		t.Fatal(err)
	}

	text := fmt.Sprint(describeExposure(map[string]*workload.Spec{blocks[0].Key(): blocks[0].Spec}))
	if !strings.Contains(text, "OPEN port 1880:80 of nodered") || !strings.Contains(text, "open port 127.0.0.1:1881:81") {
		t.Errorf("got %s", text)
	}
}

func TestANewHostOpensOnlyPortsThatAreKnownToBePublic(t *testing.T) {
	ufw := func(program, prefix, ports string) string {
		return fmt.Sprintf("## iptables %s\n-P INPUT DROP\n-N %s-user-input\n-A INPUT -j %[2]s-user-input\n"+
			"-A %[2]s-user-input -p tcp -m multiport --dports %s -j ACCEPT\n", program, prefix, ports)
	}
	rules := firewall.Parse(ufw("iptables", "ufw", "8080,8084,9000:9001") + ufw("ip6tables", "ufw6", "8080,9000:9001"))

	for port, isRefused := range map[string]bool{
		"5432:5432": true, "5432:5432 mode=host": true, "8080:80/udp": true, "8084:80": true, "9000-9002:9000-9002": true,
		"8080:80": false, "0.0.0.0:8084:80": false, "9000-9001:9000-9001": false,
		"80:80": false, "443:443/udp": false, "127.0.0.1:5432:5432": false, "192.168.1.2:5432:5432": false, "5432": false,
	} {
		blocks, err := workload.Parse("test", []byte("spread db { image a; port "+port+" }"))
		if err != nil {
			t.Fatal(err)
		}

		refusals := openPortRefusals(map[string]*workload.Spec{"spread.db": blocks[0].Spec}, func() []*firewall.Rules { return []*firewall.Rules{rules} })
		if (len(refusals) > 0) != isRefused {
			t.Errorf("port %s has the refusals %v", port, refusals)
		}
	}
}
