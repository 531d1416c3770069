package security

import (
	"net"
	"path/filepath"
	"strings"
	"testing"

	"colloid.net/cli/client"
	"colloid.net/cli/verify"
	"colloid.net/internal/trust"
	"colloid.net/internal/trust/trusttest"
	"colloid.net/ipc/api"
)

// acceptAll is a cell that answers each request of one client with an empty document.
func acceptAll(listener net.Listener) {
	conn, err := listener.Accept()
	if err != nil {
		return
	}
	defer conn.Close()

	for {
		if _, _, err := api.ReadFrame(conn, api.RequestMax, nil); err != nil {
			return
		}

		_ = api.WriteFrame(conn, byte(api.OK), []byte("{}"))
		_ = api.WriteFrame(conn, byte(api.OK), nil)
	}
}

func TestRecoveryListsTheChangesOfARemovedKey(t *testing.T) {
	must := func(err error) {
		t.Helper()
		if err != nil {
			t.Fatal(err)
		}
	}

	old := &trust.View{Cluster: 1}
	old.Pin(trusttest.Key("root"))
	must(roster(trusttest.Roster("root", 1, 1, "ci")).addTo(&old.Store))
	_, err := old.Add(trusttest.Sign(&old.Store, "admin", "spread.web", nil))
	must(err)
	previous := verify.Views(old.Root, "", []*trust.View{old})

	var messages strings.Builder
	home := t.TempDir()
	variables := map[string]string{"HOME": home, client.EnvironmentOperatorKey: filepath.Join(home, "key")}
	a := &client.App{Errors: &messages, Variable: func(name string) string { return variables[name] }}
	must(writeKey(a, variables[client.EnvironmentOperatorKey], trusttest.Private("bob")))

	t.Chdir(home) // keeps the path of the socket short
	listener, err := net.Listen("unix", "socket")
	must(err)
	defer listener.Close()
	go acceptAll(listener)

	cell, err := api.SocketDialer("./socket").Client()
	must(err)
	defer cell.Close()

	operators := []trust.Operator{{Name: "bob", Key: trusttest.Key("bob"), Role: trust.RoleAdmin}}
	must(BeginTrust(&client.Session{App: a, Client: cell}, trusttest.Private("new root"), operators, previous))
	must(RepeatReview(a, trusttest.Key("new root")))

	if strings.Count(messages.String(), "review: the removed key of admin signed the deletion of web") != 2 {
		t.Errorf("want the list from the first run and from a repetition, got %q", messages.String())
	}
}
