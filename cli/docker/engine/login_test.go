package engine

import (
	"encoding/base64"
	"fmt"
	"testing"
)

func TestOnlyALastingLoginIsFound(t *testing.T) {
	config := func(server, pair, more string) string {
		return fmt.Sprintf(`{"auths": {%q: {"auth": %q}}%s}`, server, base64.StdEncoding.EncodeToString([]byte(pair)), more)
	}

	for _, c := range []struct{ config, registry, want string }{
		{config("ghcr.io", "anna:a:b", ""), "ghcr.io", "a:b"},
		{config("https://index.docker.io/v1/", "anna:secret", ""), "docker.io", "secret"},
		{config("ghcr.io", "anna:secret", `, "credHelpers": {"gcr.io": "gcloud"}`), "ghcr.io", "secret"},
		{config("ghcr.io", "anna:secret", ""), "ghcr.io.example.com", ""},
		{config("https://index.docker.io/v1/refresh-token", "anna:secret", ""), "docker.io", ""},
		{config("ghcr.io", "anna:secret", `, "credsStore": "pass"`), "ghcr.io", ""},
		{config("ghcr.io", "anna:secret", `, "credHelpers": {"ghcr.io": "pass"}`), "ghcr.io", ""},
		{config("ghcr.io", "anna:ghs_123", ""), "ghcr.io", ""},
		{config("1.dkr.ecr.eu-west-1.amazonaws.com", "AWS:secret", ""), "1.dkr.ecr.eu-west-1.amazonaws.com", ""},
		{"", "ghcr.io", ""},
	} {
		if got := LastingLogin([]byte(c.config), c.registry).Password; got != c.want {
			t.Errorf("%s in %s has the password %q, want %q", c.registry, c.config, got, c.want)
		}
	}
}

func FuzzLastingLogin(f *testing.F) {
	f.Add([]byte(`{"auths": {"a": {"auth": "YTpi"}}}`))
	f.Fuzz(func(t *testing.T, text []byte) {
		if login := LastingLogin(text, "a"); login.User != "" && login.Password == "" {
			t.Errorf("%s has a login without a password", text)
		}
	})
}
