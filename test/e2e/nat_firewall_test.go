package e2e

import (
	"context"
	"fmt"
	"testing"
	"time"

	"colloid.net/internal/testenv"
	"colloid.net/test/cluster"
)

// IPv6-only cells behind stateful firewalls connect directly by hole punching. Dial-backs detect the firewall although
// there is no NAT.
// Covers: F31, F33, F35.
func TestIPv6BehindFirewalls(t *testing.T) {
	testenv.Full(t)
	testenv.Needs(t, testenv.Containers)
	t.Parallel()
	f := startWith(t, cluster.Options{Cells: 5, Version6: true, Firewalled: []int{3, 4}})
	begin := time.Now()

	err := cluster.WaitFor(t.Context(), 60*time.Second, "every pair to be direct", func(ctx context.Context) error {
		for i, cell := range f.Cells {
			answer, err := f.netcheck(ctx, cell)
			if err != nil {
				return err
			}

			want := "public"
			if i >= 3 {
				want = "punched"
			}
			if n := answer.Network; n.Reach != want || n.Mapping != "none" || n.Translated || (len(n.HomeRelays) == 2) != (i >= 3) {
				return fmt.Errorf("%s: %+v", cell.Name, n)
			}

			for _, peer := range answer.Peers {
				if peer.Path != "direct" && peer.Path != "punched" || peer.PathAttempts > 1 {
					return fmt.Errorf("%s to %s: %s after %d attempts", cell.Name, peer.Address, peer.Path, peer.PathAttempts)
				}
			}

			if len(answer.Peers) != 4 {
				return fmt.Errorf("%s has %d peers", cell.Name, len(answer.Peers))
			}
		}

		return nil
	})
	if err != nil {
		t.Fatal(err)
	}

	t.Logf("every pair is direct %v after all cells joined", time.Since(begin).Round(time.Millisecond))
	f.reaches(f.Cells[3], f.Cells[4], "through", 2*time.Second)
	f.reaches(f.Cells[4], f.Cells[0], "back", 2*time.Second)
}
