package e2e

import (
	"context"
	"encoding/json"
	"fmt"
	"net/http"
	"net/http/httptest"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"colloid.net/internal/testenv"
	"colloid.net/ipc/api"
	"colloid.net/test/cluster"
)

// The simulator checks the time limit, and that each notification is sent once, for every choice of the victim.
func TestWebhookHearsOfADeadCellAndEventsSurviveIt(t *testing.T) {
	testenv.Gate(t)
	t.Parallel()
	var mutex sync.Mutex
	var received []api.Notification

	server := httptest.NewServer(http.HandlerFunc(func(_ http.ResponseWriter, r *http.Request) {
		var n api.Notification
		if json.NewDecoder(r.Body).Decode(&n) == nil {
			mutex.Lock()
			defer mutex.Unlock()
			received = append(received, n)
		}
	}))
	defer server.Close()

	f := startWith(t, cluster.Options{
		Loopback: true, Named: true, Helpers: []string{"notifyd"},
		HelperPolicies: map[string]string{"notifyd": "webhook json " + server.URL + "\n"},
	})

	victim := f.Cells[0] // the first to start, and so the sender
	await := func(cleared bool) {
		begin := time.Now()
		f.wait("a notification about "+victim.Name, func(context.Context) error {
			mutex.Lock()
			defer mutex.Unlock()

			isWanted := func(n api.Notification) bool {
				return n.Cleared == cleared && strings.Contains(n.Text, victim.Name) && strings.Contains(n.Text, "is dead")
			}
			if !slices.ContainsFunc(received, isWanted) {
				return fmt.Errorf("got %+v", received)
			}

			return nil
		})

		t.Logf("cleared=%v after %v", cleared, time.Since(begin))
	}

	f.run(victim, 0, "apply", "-f", f.config(1, ""))
	f.wait("the event to be saved", func(context.Context) error {
		saved, err := os.ReadFile(filepath.Join(victim.Directory, "meshd", "events.jsonl"))
		if err == nil && !strings.Contains(string(saved), "applied version") {
			err = fmt.Errorf("got %s", saved)
		}
		return err
	})

	if err := victim.Kill(); err != nil {
		t.Fatal(err)
	}

	await(false)
	if err := victim.Start(t.Context()); err != nil {
		t.Fatal(err)
	}

	await(true)
	if events := f.run(victim, 0, "events"); !strings.Contains(events, "applied version") {
		t.Errorf("the events from before the restart are lost:\n%s", events)
	}
}
