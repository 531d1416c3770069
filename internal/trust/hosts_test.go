package trust

import (
	"testing"

	"colloid.net/internal/workload"
)

func TestDeployKeyRoutesOnlyItsHosts(t *testing.T) {
	o := Operator{Role: RoleDeploy, Prefixes: []string{"shop-"}, Ports: []uint16{8080}, Hosts: []string{
		"shop.test", "*.tenants.test", "preview-*.example.test",
	}}
	for host, allowed := range map[string]bool{
		"shop.test": true, "web.test": false, "a.shop.test": false, "*.shop.test": false, "*.test": false,

		// An exact route beats a wildcard, so it could take a path of another project's host.
		"*.tenants.test": true, "www.tenants.test": false, "tenants.test": false,

		"preview-12.example.test": true, "www.example.test": false, "example.test": false, "*.example.test": false,
		"preview.example.test": false, "preview-12.www.example.test": false, "a.preview-12.example.test": false,
		"*.preview-12.example.test": false, "preview-12.example.test.evil.test": false,
	} {
		value, err := workload.Encode(&workload.Spec{
			Runtime: workload.RuntimeOCI, Image: "registry.example/a", Ports: []workload.Port{{Host: 8080, Container: 80, Protocol: workload.TCP}},
			Ingress: []workload.Ingress{{Host: host, Path: "/index.html", Port: 80}},
		})
		if err != nil {
			t.Fatal(err)
		}
		if err := o.maySign(&Statement{Subject: "spread.shop-a", Value: value}); (err == nil) != allowed {
			t.Errorf("%s: %v", host, err)
		}
	}
}

func TestDeployKeyIsRefusedHostsThatMatchNoRoute(t *testing.T) {
	for host, isValid := range map[string]bool{
		"shop.test": true, "localhost": true, "*.shop.test": true, "preview-*.test": true,
		"Shop.test": false, "https://shop.test": false, "shop.test/api": false, "shop.test.": false, "": false,
		"*": false, "*.": false, "preview-*": false, "*-preview.test": false, "a.*.test": false, "a.b-*.test": false, "a-*.*.test": false,
	} {
		o := Operator{Name: "ci", Role: RoleDeploy, Prefixes: []string{"shop-"}, Hosts: []string{host}}
		if err := o.Check(); (err == nil) != isValid {
			t.Errorf("%q: %v", host, err)
		}
	}
}
