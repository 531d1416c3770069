package workload

import (
	"bytes"
	"fmt"
	"reflect"
	"testing"
)

func specWithPorts(t *testing.T, ports string) *Spec {
	t.Helper()
	return parseOne(t, "spread x { image a; "+ports+" }").Spec
}

func TestAnUnspecifiedAddressChoosesItsFamily(t *testing.T) {
	for ports, want := range map[string]string{
		"port 81:80":                              "[invalid IP]",
		"port 0.0.0.0:81:80":                      "[0.0.0.0]",
		"port [::]:81:80":                         "[::]",
		"port [::]:81:80; port 0.0.0.0:81:80":     "[invalid IP]",
		"port 0.0.0.0:81:80; port [::1]:81:80":    "[0.0.0.0 ::1]",
		"port 0.0.0.0:81:80; port [::]:81:80/udp": "[0.0.0.0 ::]",
		"port *:81:80":                            "[invalid IP]",
	} {
		spec := specWithPorts(t, ports)
		var bound []any
		for _, port := range spec.EachPort() {
			bound = append(bound, port.BoundTo())
		}
		if got := fmt.Sprint(bound); got != want {
			t.Errorf("%s is bound to %s, want %s", ports, got, want)
		}

		encoded, _ := Encode(spec)
		if decoded, err := Decode(encoded); err != nil || !reflect.DeepEqual(decoded, spec) {
			t.Errorf("%s: decoded as %+v, %v", ports, decoded, err)
		}
	}

	for _, ports := range []string{"port 0.0.0.0:81:80; port [::]:81:90", "port 0.0.0.0:81:80; port 127.0.0.1:81:80", "port 81:80; port [::]:81:80"} {
		if _, err := Parse("test", []byte("spread x { image a; "+ports+" }")); err == nil {
			t.Errorf("%s was accepted", ports)
		}
	}
}

func TestADeployedWildcardKeepsBothFamilies(t *testing.T) {
	deployed := specWithPorts(t, "port *:81:80")
	stored, _ := Encode(deployed)
	if !bytes.HasSuffix(stored, []byte{0x9f, 5, 0, 0, 0, 0, 0}) {
		t.Fatalf("%x lacks the record that earlier versions wrote for 0.0.0.0", stored)
	}

	for ports, isKept := range map[string]bool{
		"port 0.0.0.0:81:80": true, "port [::]:81:80": true, "port 0.0.0.0:82:80": false, "port 0.0.0.0:81:80; port [::]:81:80": false,
	} {
		spec := specWithPorts(t, ports)
		spec.KeepBothFamilies(deployed)
		if encoded, _ := Encode(spec); bytes.Equal(encoded, stored) != isKept || spec.ChoosesFamilies() == isKept {
			t.Errorf("%s became %v", ports, spec.Ports)
		}
	}
}
