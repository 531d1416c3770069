package certs

import (
	"bytes"
	"slices"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"colloid.net/internal/policyfile/edge"
	"colloid.net/ipc/api"
)

func manager(t testing.TB, config api.EdgeConfig) *Manager {
	p, _ := edge.Parse("", []byte("listen http :80; listen https :443"))
	m := New(t.TempDir())
	m.Configure(p, config)
	return m
}

func sign(t testing.TB, host string, ca *secret) *secret {
	s, err := signLocal(host, ca)
	if err != nil {
		t.Fatal(err)
	}
	return s
}

func TestEdgesAgreeOnTheOldestCAAndTheNewestTrustedCertificate(t *testing.T) {
	ca, rival := sign(t, "", nil), sign(t, "", nil)
	old, renewed, forged := sign(t, "*.a.test", ca), sign(t, "*.a.test", ca), sign(t, "*.a.test", rival)
	all := [][]byte{ca.raw, rival.raw, old.raw, renewed.raw, forged.raw, []byte("{}")}
	for range 2 {
		m := manager(t, api.EdgeConfig{})
		m.issuer.roots.AddCert(ca.pair.Leaf)
		if held := m.Merge(all); !slices.EqualFunc(held, [][]byte{ca.raw, renewed.raw}, bytes.Equal) {
			t.Errorf("holds %s", held)
		}
		slices.Reverse(all)
	}
}

func TestEdgesTakeTurns(t *testing.T) {
	http := []string{"[::]:80"}
	edges := []api.Edge{
		{Cell: "a", Up: true, HTTP: http}, {Cell: "b", Up: true, HTTP: http}, {Cell: "down", HTTP: http},
		{Cell: "unable", Up: true, HTTPS: http},
	}

	a, b := manager(t, api.EdgeConfig{Cell: "a", Edges: edges}), manager(t, api.EdgeConfig{Cell: "b", Edges: edges})
	for _, host := range []string{"a.test", "b.test", "c.test", "d.test"} {
		if a.rank(host)+b.rank(host) != 1 {
			t.Errorf("%s: the ranks are %d and %d", host, a.rank(host), b.rank(host))
		}
	}
}

func FuzzParseSecret(f *testing.F) {
	ca, m := sign(f, "", nil), manager(f, api.EdgeConfig{})
	f.Add(ca.raw)
	f.Add(sign(f, "a.test", ca).raw)
	f.Fuzz(func(t *testing.T, raw []byte) {
		if s, err := parseSecret(raw, nil); err == nil && s.Token == "" && m.better(s, s) {
			t.Error("a secret replaces itself")
		}
	})
}

func TestOperatorCanRetryWithinTheLimitOfTheCA(t *testing.T) {
	// Without a DNS provider, each order for a wildcard fails.
	config := api.EdgeConfig{Routes: []api.Route{{Host: "*.a.test", TLS: "acme"}}}
	m := manager(t, config)

	synctest.Test(t, func(t *testing.T) {
		attempts := func(seconds int, asks bool) (count int) {
			for range seconds {
				time.Sleep(time.Second)
				if asks {
					config.Routes[0].Retry = time.Now()
				}

				m.Configure(m.policy, config)
				m.Maintain(t.Context())
				synctest.Wait()
				if o := m.orders["*.a.test"]; time.Until(o.retry) == o.backoff {
					count++
				}
			}
			return count
		}

		attempts(1500, false)
		if n := attempts(1, true); n != 1 {
			t.Errorf("a request during the longest backoff caused %d attempts", n)
		}
		if n := attempts(600, true); n > 2 {
			t.Errorf("requests caused %d further attempts in ten minutes", n)
		}
		if _, retried, err := m.Status("*.a.test"); !retried.Equal(time.Now()) || !strings.Contains(err.Error(), "must wait") {
			t.Errorf("the last request is answered at %v with %v", retried, err)
		}
	})
}

func TestOrdersThatKeepFailingSlowToOneADay(t *testing.T) {
	m := manager(t, api.EdgeConfig{Routes: []api.Route{{Host: "*.a.test", TLS: "acme"}}})

	synctest.Test(t, func(t *testing.T) {
		attempts := func(days int) (count int) {
			for range days * 24 * 6 {
				time.Sleep(10 * time.Minute)
				m.Maintain(t.Context())
				synctest.Wait()
				if o := m.orders["*.a.test"]; time.Until(o.retry) == o.backoff {
					count++
				}
			}
			return count
		}

		if n := attempts(1); n < 20 {
			t.Errorf("the first day has only %d attempts", n)
		}
		if n := attempts(49); n != 49 {
			t.Errorf("the next 49 days have %d attempts", n)
		}
	})
}
