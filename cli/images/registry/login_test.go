package registry

import (
	"errors"
	"fmt"
	"net/http"
	"net/http/httptest"
	"testing"
)

// loginServer returns a client of a registry that sends a challenge, and knows the password "right".
func loginServer(t *testing.T, challenge string, seen func(host string)) *Client {
	return &Client{transport: transportTo(t, httptest.NewTLSServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		_, password, hasPassword := r.BasicAuth()
		if hasPassword {
			seen(r.Host)
		}

		if password == "right" || r.Header.Get("Authorization") == "Bearer good" {
			fmt.Fprint(w, `{"token": "good"}`)
			return
		}
		w.Header().Set("WWW-Authenticate", challenge)
		w.WriteHeader(http.StatusUnauthorized)
	})))}
}

func TestRegistryJudgesALogin(t *testing.T) {
	for _, challenge := range []string{`Basic realm="r"`, `Bearer realm="https://example.com/token",service="r"`} {
		c := loginServer(t, challenge, func(string) {})
		for password, want := range map[string]error{"right": nil, "wrong": ErrLoginRefused} {
			if err := c.CheckLogin(t.Context(), Login{Registry: "example.com", User: "anna", Password: password}); !errors.Is(err, want) {
				t.Errorf("%s with the %s password: got %v, want %v", challenge, password, err, want)
			}
		}
	}
}

func TestPasswordGoesOnlyToANamedTokenHost(t *testing.T) {
	seen := make(chan string, 8)
	c := loginServer(t, `Bearer realm="https://auth.example.com/token",service="r"`, func(host string) { seen <- host })
	login := Login{Registry: "example.com", User: "anna", Password: "right"}

	other, isOther := errors.AsType[*TokenHostError](c.CheckLogin(t.Context(), login))
	if !isOther || other.Host != "auth.example.com" || len(seen) > 0 {
		t.Errorf("got %v, and %d requests had the password", other, len(seen))
	}

	login.TokenHosts = []string{"auth.example.com"}
	if err := c.CheckLogin(t.Context(), login); err != nil {
		t.Error(err)
	}
}

func TestRegistryThatShutsOutThisMachineGivesNoVerdict(t *testing.T) {
	forbid := http.HandlerFunc(func(w http.ResponseWriter, _ *http.Request) { w.WriteHeader(http.StatusForbidden) })
	c := &Client{transport: transportTo(t, httptest.NewTLSServer(forbid))}
	if err := c.CheckLogin(t.Context(), Login{Registry: "example.com", User: "anna"}); err == nil || errors.Is(err, ErrLoginRefused) {
		t.Errorf("got %v", err)
	}
}
