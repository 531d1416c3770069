package client

import (
	"crypto/ed25519"
	"net"
	"testing"

	"colloid.net/cli/client/relay"
	"colloid.net/internal/trust"
	"colloid.net/ipc/api"
)

// A cell can sign a spec of its own, but not with a key that the root has authorized.
func TestRemoteSessionRefusesToSignAPlantedSpec(t *testing.T) {
	root, _, _ := ed25519.GenerateKey(nil)
	_, attacker, _ := ed25519.GenerateKey(nil)
	planted := &trust.Statement{Subject: "spread.web", Value: []byte("planted"), Header: trust.Header{Cluster: 1, Epoch: 1}}
	planted.Sign(attacker)
	view := &trust.View{Store: trust.Store{Root: trust.Key(root), Cluster: 1, Epoch: 1,
		Heads: map[string][]*trust.Statement{"spread.web": {planted}}}}
	g := &Signer{View: view, Session: &Session{Relay: new(relay.Client)}}
	g.Session.EditedFrom("spread.web", planted.Value)
	if err := g.checkOrigin("spread.web"); err == nil {
		t.Error("the spec was accepted")
	}
}

func TestCellThatShowsNoSignaturesVouchesForNothing(t *testing.T) {
	ours, theirs := net.Pipe()
	theirs.Close()
	connection, err := api.Dialer(func() (net.Conn, error) { return ours, nil }).Client()
	if err != nil {
		t.Fatal(err)
	}
	defer connection.Close()

	for root, want := range map[trust.Key]bool{{}: false, {1}: true} {
		s := &Session{Client: connection, Relay: new(relay.Client), App: new(App)}
		s.App.remote.selectOnce.Do(func() { s.App.remote.target = &Context{Name: "default", Root: root} })
		if got := s.LacksSignature("spread.web", []byte("planted")); got != want {
			t.Errorf("with the root %v: got %v", root, got)
		}
	}
}
