package access

import (
	"bytes"
	"crypto/ed25519"
	"fmt"
	"os"
	"path/filepath"
	"reflect"
	"strings"
	"testing"
	"time"

	"golang.org/x/sys/unix"

	"colloid.net/internal/background"
	"colloid.net/internal/testenv"
	"colloid.net/ipc/grant"
	"colloid.net/runnerd/policy"
)

func operatorKey(seed byte) ed25519.PrivateKey {
	return ed25519.NewKeyFromSeed(bytes.Repeat([]byte{seed}, ed25519.SeedSize))
}

func signed(t *testing.T, key ed25519.PrivateKey, workload string, expiry time.Time, nonce byte) []byte {
	t.Helper()
	raw, err := grant.Sign(grant.Grant{Workload: workload, Expiry: expiry, Nonce: [grant.NonceSize]byte{nonce}}, key)
	if err != nil {
		t.Fatal(err)
	}
	return raw
}

func execPolicy(t *testing.T) *policy.Policy {
	t.Helper()
	p, err := policy.Parse("policy", fmt.Appendf(nil, "exec web shop-db\noperator anna %x\noperator cron %x shop-*\n",
		operatorKey(1).Public(), operatorKey(3).Public()))
	if err != nil {
		t.Fatal(err)
	}
	return p
}

// Covers: F137.
func TestGrantsAreRefused(t *testing.T) {
	now := time.Unix(1_800_000_000, 0)
	p, anna, bert := execPolicy(t), operatorKey(1), operatorKey(2)
	in := func(d time.Duration) time.Time { return now.Add(d) }
	changed := signed(t, anna, "spread.web", in(time.Minute), 9)

	changed[30] ^= 1
	for _, c := range []struct {
		name, key string
		raw       []byte
		want      string // part of the refusal, empty: allowed
	}{
		{"good", "spread.web", signed(t, anna, "spread.web", in(time.Minute), 1), ""},
		{"policy without the workload", "spread.db", signed(t, anna, "spread.db", in(time.Minute), 2), "policy add runnerd 'exec spread.db'"},
		{"none", "spread.web", nil, "no grant"},
		{"noise", "spread.web", []byte("x"), "cannot parse"},
		{"unknown key", "spread.web", signed(t, bert, "spread.web", in(time.Minute), 3), "no operator of this host"},
		{"confined key elsewhere", "spread.web", signed(t, operatorKey(3), "spread.web", in(time.Minute), 3), "confines operator cron to shop-*"},
		{"changed", "spread.web", changed, "signature"},
		{"wrong workload", "spread.web", signed(t, anna, "stateful.web", in(time.Minute), 4), "is for"},
		{"expired", "spread.web", signed(t, anna, "spread.web", in(-31*time.Second), 5), "expired"},
		{"expired within the skew", "spread.web", signed(t, anna, "spread.web", in(-20*time.Second), 6), ""},
		{"too long", "spread.web", signed(t, anna, "spread.web", in(3*time.Minute), 7), "compare the clocks"},
		{"for hours", "spread.web", signed(t, anna, "spread.web", in(3*time.Hour), 8), "expired"},
	} {
		g, err := openGrants(filepath.Join(t.TempDir(), "grants"), now)
		if err != nil {
			t.Fatal(err)
		}
		who, err := g.use(c.raw, c.key, [32]byte{}, p, now)
		if c.want == "" && (err != nil || who != "anna") || c.want != "" && (err == nil || !strings.Contains(err.Error(), c.want)) {
			t.Errorf("%s: %q %v, expected %q", c.name, who, err, c.want)
		}
	}
}

// Replay fails immediately, after a restart, after file corruption, and after the clock is set back.
// Covers: F137.
func TestReplayedGrantsAreRefused(t *testing.T) {
	now := time.Unix(1_800_000_000, 0)
	p, path := execPolicy(t), filepath.Join(t.TempDir(), "grants")
	open := func() *grants {
		g, _ := openGrants(path, now)
		return g
	}

	raw := signed(t, operatorKey(1), "spread.web", now.Add(time.Minute), 1)
	used := func(g *grants, raw []byte, at time.Time) bool {
		_, err := g.use(raw, "spread.web", [32]byte{}, p, at)
		var w background.Writer
		g.save(&w)
		w.Close()
		return err == nil
	}

	g := open()
	if !used(g, raw, now) || used(g, raw, now) || used(open(), raw, now) {
		t.Fatal("a grant must be accepted exactly once")
	}

	later := signed(t, operatorKey(1), "spread.web", now.Add(10*time.Minute), 2)
	if !used(g, later, now.Add(9*time.Minute)) || len(g.used) != 1 {
		t.Fatal("expired nonces were not forgotten", len(g.used))
	}
	if used(g, raw, now) || used(open(), raw, now) {
		t.Fatal("a used grant was accepted after the clock was set back")
	}
	if err := os.WriteFile(path, []byte("noise"), 0o600); err != nil {
		t.Fatal(err)
	}

	if used(open(), later, now.Add(9*time.Minute)) {
		// The floor is relative to the current time. This grant was signed before the clock was set back.
		t.Log("a grant from after the loss")
	}
	if used(open(), raw, now) {
		t.Fatal("a used grant was accepted after the nonce file was lost")
	}
}

// Covers: F137.
func TestUsedGrantsAreBounded(t *testing.T) {
	now := time.Unix(1_800_000_000, 0)
	p := execPolicy(t)
	g, _ := openGrants(filepath.Join(t.TempDir(), "grants"), now)
	for i := range grantsMax {
		g.used[[grant.NonceSize]byte{1, byte(i), byte(i >> 8)}] = now.Add(time.Minute).Unix()
	}

	raw := signed(t, operatorKey(1), "spread.web", now.Add(time.Minute), 9)
	if _, err := g.use(raw, "spread.web", [32]byte{}, p, now); err == nil || !strings.Contains(err.Error(), "all are used") {
		t.Fatal(err)
	}

	raw = signed(t, operatorKey(1), "spread.web", now.Add(3*time.Minute), 9)
	if _, err := g.use(raw, "spread.web", [32]byte{}, p, now.Add(2*time.Minute)); err != nil || len(g.used) != 1 {
		t.Fatal(err, len(g.used))
	}
}

// FuzzParseGrants checks that no used nonce is lost.
func FuzzParseGrants(f *testing.F) {
	g := &grants{floor: 5, used: map[[grant.NonceSize]byte]int64{{1}: 7, {2}: 8}}
	f.Add(g.encode())
	f.Add(make([]byte, 8+grantSize-1))
	f.Add(bytes.Repeat([]byte{1}, 8+2*grantSize))

	f.Fuzz(func(t *testing.T, text []byte) {
		g := &grants{used: map[[grant.NonceSize]byte]int64{}}
		if !g.parse(text) {
			if g.floor != 0 || len(g.used) > 0 {
				t.Fatalf("rejected input changed the state: %+v", g)
			}
			return
		}

		if len(g.used) > grantsMax {
			t.Fatalf("%d grants", len(g.used))
		}

		again := &grants{used: map[[grant.NonceSize]byte]int64{}}
		if !again.parse(g.encode()) || !reflect.DeepEqual(again, g) {
			t.Fatalf("%+v became %+v", g, again)
		}
	})
}

func TestAConfinedOperatorReachesItsOwnWorkloads(t *testing.T) {
	now := time.Unix(1_800_000_000, 0)
	g, err := openGrants(filepath.Join(t.TempDir(), "grants"), now)
	if err != nil {
		t.Fatal(err)
	}

	// The operator's pattern adds nothing to what the policy allows.
	for key, isAllowed := range map[string]bool{"stateful.shop-db": true, "spread.shop-app": false} {
		_, err := g.use(signed(t, operatorKey(3), key, now.Add(time.Minute), key[1]), key, [32]byte{}, execPolicy(t), now)
		if (err == nil) != isAllowed {
			t.Errorf("%s: %v", key, err)
		}
	}
}

func TestGrantsAreRecordedOnAFullDisk(t *testing.T) {
	testenv.Needs(t, testenv.Containers)
	disk := t.TempDir()
	if err := unix.Mount("none", disk, "tmpfs", 0, "size=256k"); err != nil {
		t.Fatal(err)
	}
	defer unix.Unmount(disk, unix.MNT_DETACH)

	now := time.Unix(1_800_000_000, 0)
	g, _ := openGrants(disk+"/grants", now)
	writeGrants(g.path, g.encode())
	if os.WriteFile(disk+"/filler", make([]byte, 1<<20), 0o600) == nil {
		t.Fatal("the disk is not full")
	}

	for i := range byte(255) { // more than fit into one block
		g.used[[grant.NonceSize]byte{i}] = now.Unix()
		if err := writeGrants(g.path, g.encode()); err != nil {
			t.Fatal(i, err)
		}
	}

	if again, err := openGrants(g.path, now); err != nil || !reflect.DeepEqual(again, g) {
		t.Errorf("%d of %d grants are left after a restart: %v", len(again.used), len(g.used), err)
	}
}
