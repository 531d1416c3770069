package runnerd

import (
	"bytes"
	"reflect"
	"strings"
	"testing"

	"colloid.net/internal/workload"
	"colloid.net/ipc/grant"
	"colloid.net/runnerd/record"
)

// someInstance returns the record of a running instance.
func someInstance(t testing.TB) (record.Record, InstanceID) {
	t.Helper()
	spec := &workload.Spec{Runtime: workload.RuntimeProcess, Image: "/bin/x"}
	encoded, err := workload.Encode(spec)
	if err != nil {
		t.Fatal(err)
	}

	i := &instance{id: InstanceID{KeyHash: 5, Digest: spec.InstanceDigest()}, key: "spread.x", specBytes: encoded, phase: phaseRunning,
		ready: readinessReady, restarts: 3}
	return i.record(), i.id
}

// FuzzParseInstance checks that an accepted state file can be reported and re-encoded.
func FuzzParseInstance(f *testing.F) {
	r, id := someInstance(f)
	f.Add(r.Encode())
	r.Set("phase", "dancing")
	f.Add(r.Encode())

	f.Fuzz(func(t *testing.T, text []byte) {
		r, err := record.Parse(text)
		if err != nil {
			return
		}

		i, err := parseInstance(r, "/d", id)
		if i == nil || err == nil && i.spec == nil {
			t.Fatalf("%+v, %v", i, err)
		}

		if err != nil {
			if strings.Contains(err.Error(), "\n") {
				t.Fatalf("%q", err)
			}
			return
		}

		if m := i.message(); len(m.Reason) > 1<<10 || m.Key != i.key {
			t.Fatalf("%v", m)
		}
		if again, err := parseInstance(i.record(), "/d", id); err != nil || !reflect.DeepEqual(again, i) {
			t.Fatalf("%+v became %+v, %v", i, again, err)
		}
	})
}

// An unknown phase would otherwise crash runnerd at every start.
func TestAnInstanceOfUnknownPhaseIsRefused(t *testing.T) {
	for name, value := range map[string]string{"phase": "dancing", "ready": "7", "delay": "-1", "spec": "", "restarts": "x"} {
		r, id := someInstance(t)
		if _, err := parseInstance(r, "/d", id); err != nil {
			t.Fatal(err)
		}
		r.Set(name, value)
		if i, err := parseInstance(r, "/d", id); err == nil {
			t.Errorf("%s %q was parsed as %+v", name, value, i)
		}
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

func FuzzParseTraffic(f *testing.F) {
	f.Add([]byte("Inter-|   Receive\n face |bytes\n    lo: 1 2 3 4 5 6 7 8 9 10\n  eth0: 100 2 3 4 5 6 7 8 200 10\n"))
	f.Add([]byte("e:x 2 3 4 5 6 7 8 -9"))
	f.Fuzz(func(t *testing.T, text []byte) {
		received, sent := parseTraffic(text)
		double := append(append(bytes.Clone(text), '\n'), text...)
		if in, out := parseTraffic(double); in != 2*received || out != 2*sent {
			t.Fatalf("%d and %d, twice as much is %d and %d", received, sent, in, out)
		}
	})
}
