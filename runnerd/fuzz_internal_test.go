package runnerd

import (
	"reflect"
	"strings"
	"testing"

	"colloid.net/internal/workload"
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
