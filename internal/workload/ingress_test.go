package workload

import (
	"reflect"
	"testing"
)

func parseIngress(lines string) (*Spec, error) {
	blocks, err := Parse("test", []byte("spread web { image nginx\n"+lines+"\n}"))
	if err != nil {
		return nil, err
	}
	return blocks[0].Spec, nil
}

func TestIngress(t *testing.T) {
	const vip = "; vip 10.0.0.1:443 to=edges"
	s, err := parseIngress("ingress A.test/api/ port=80 timeout=2m hold=90s; ingress *.a.test tls=none" + vip)
	if err != nil {
		t.Fatal(err)
	}
	if want := []Ingress{{"a.test", "/api", 80, TLSACME, 120, 90, nil}, {"*.a.test", "", 80, TLSNone, 0, 0, nil}}; !reflect.DeepEqual(s.Ingress, want) {
		t.Errorf("got %+v", s.Ingress)
	}

	encoded, _ := Encode(s)
	if decoded, err := Decode(encoded); err != nil || !reflect.DeepEqual(decoded, s) {
		t.Errorf("decoded %+v, %v", decoded, err)
	}
	if plain, _ := parseIngress("port 80" + vip); plain.InstanceDigest() != s.InstanceDigest() {
		t.Error("adding routes restarts the instances")
	}

	for _, route := range []string{
		"https://a.test", "a.test:80", "10.0.0.1", "a.*.test", "*", "-a.test", "a.test/x/*", "a.test/../x", "intranet",
		"a.test tls=yes", "a.test tls=local; ingress a.test/x", "a.test; ingress a.test/",
		"a.test allow=10.0.0.0/33", "a.test auth=anna:secret", "a.test redirect=https://a.test/", "a.test redirect=/x",
		"a.test header.Content-Length=1", "a.test header.A=1 header.a=2", "a.test affinity=ip", "a.test other=1",
	} {
		if _, err := parseIngress("port 80; ingress " + route); err == nil {
			t.Errorf("accepted %s", route)
		}
	}
}
