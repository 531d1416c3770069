package workload

import (
	"fmt"
	"reflect"
	"testing"
)

func TestProxyPorts(t *testing.T) {
	for ports, want := range map[string]string{
		"port 80:8080; port 0.0.0.0:443:8443; proxy_protocol true": "[80:8080 0.0.0.0:443:8443]",
		"port 79-81:1079-1081":                         "[80:1080]",
		"port 127.0.0.1:80:80; port 443:443/udp":       "[]",
		"port 80:80 mode=host; port 443; port 8080:80": "[]",
	} {
		spec := parseOne(t, "spread x { image a; "+ports+" }").Spec
		if got := fmt.Sprint(spec.ProxyPorts()); got != want {
			t.Errorf("%s: got %s, want %s", ports, got, want)
		}

		encoded, _ := Encode(spec)
		if decoded, err := Decode(encoded); err != nil || !reflect.DeepEqual(decoded, spec) {
			t.Errorf("%s: decoded as %+v, %v", ports, decoded, err)
		}
	}
}

func TestProxyAndSignInSettingsWithoutEffectAreRejected(t *testing.T) {
	const route = "ingress a.test port=80 "
	for _, settings := range []string{
		"port 8080:80; proxy_protocol true", route + "auth_headers=Remote-User", route + "forward_auth=http://sso:80/",
		route + "forward_auth=sso/auth", route + "forward_auth=sso:80", route + "forward_auth=sso:80/ auth_headers=Host",
	} {
		if _, err := Parse("test", []byte("spread x { image a; "+settings+" }")); err == nil {
			t.Errorf("%s was accepted", settings)
		}
	}
}

func FuzzParseForwardAuth(f *testing.F) {
	f.Add("sso:4180/oauth2/auth?allowed_groups=staff")
	f.Fuzz(func(t *testing.T, text string) {
		auth, ok := ParseForwardAuth(text)
		if again, _ := ParseForwardAuth(auth.Service() + auth.Path); ok && again != auth {
			t.Errorf("%+v is read back as %+v", auth, again)
		}
	})
}
