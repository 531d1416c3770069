package trust

import (
	"testing"

	"colloid.net/internal/workload"
)

func TestDeployKeyRoutesOnlyItsHosts(t *testing.T) {
	o := Operator{Role: RoleDeploy, Prefixes: []string{"shop-"}, Ports: []uint16{80}, Hosts: []string{"shop.test", "*.preview.test"}}
	for host, allowed := range map[string]bool{
		"shop.test": true, "web.test": false, "a.shop.test": false, "*.shop.test": false, "*.test": false,
		"12.preview.test": true, "*.preview.test": true, "preview.test": false, "a.12.preview.test": false, "*.12.preview.test": false,
	} {
		value, err := workload.Encode(&workload.Spec{
			Runtime: workload.RuntimeOCI, Image: "registry.example/a", Ports: []workload.Port{{Host: 80, Container: 80, Protocol: workload.TCP}},
			Ingress: []workload.Ingress{{Host: host, Path: "/index.html", Port: 80}},
		})
		if err != nil {
			t.Fatal(err)
		}
		if err := o.maySign(&Statement{Subject: "spread.shop-a", Value: value}, false); (err == nil) != allowed {
			t.Errorf("%s: %v", host, err)
		}
	}
}
