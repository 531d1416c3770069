package workload

import (
	"fmt"
	"slices"
	"strings"
	"testing"
)

func TestHostMountsRoundTrip(t *testing.T) {
	blocks, err := Parse("file", []byte(`stateful tv { image a; project tv; volume config /config "subpath=a b"; dropped SYS_ADMIN
		mount "/mnt/my nas/tv" /tv "share=/mnt/my nas"; mount /srv/a.db /a.db host=host1 create=false
		mount /etc/localtime /etc/localtime read_only=true }`))
	if err != nil {
		t.Fatal(err)
	}

	spec := blocks[0].Spec
	encoded, _ := Encode(spec)
	decoded, err := Decode(encoded)
	if err != nil || !slices.Equal(decoded.HostMounts, spec.HostMounts) || !slices.Equal(decoded.Volumes, spec.Volumes) {
		t.Fatal(decoded, err)
	}

	decoded.Project = "other"
	if decoded.InstanceDigest() == spec.InstanceDigest() {
		t.Error("an instance could change its project and keep its mounts")
	}
}

func TestUnsafeHostMountsAreInvalid(t *testing.T) {
	for statements, want := range map[string]string{
		"mount /nas /a share=/nas":                           "lease",
		"mount /nas /a share=/nas; volume v /v; failover ap": "lease",
		"mount /srv /a share=/nas read_only=true":            "invalid share",
		"mount /srv /a":                                     "either host= or share=",
		"mount /etc/shadow /a host=a":                       "system directory",
		"mount /etc/localtime /a":                           "read_only=true",
		"mount /usr/share/zoneinfo/../.. /a read_only=true": "clean",
		"mount /a /a host=a; mount /b /b host=b":            "one host",
		"volume v /v subpath=../other":                      "invalid subpath",
	} {
		_, err := Parse("file", []byte("stateful tv { image a; project tv; "+statements+" }"))
		if !strings.Contains(fmt.Sprint(err), want) {
			t.Errorf("%s: %v", statements, err)
		}
	}
}
