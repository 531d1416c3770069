package wasm

import (
	"bytes"
	"encoding/json"
	"reflect"
	"strings"
	"testing"
)

// FuzzReadSettings checks that accepted settings round-trip.
func FuzzReadSettings(f *testing.F) {
	f.Add([]byte(`{"Workload":"f","MemoryPages":16,"Arguments":["a"],"Volumes":[{"Directory":"/v","Mount":"/m"}]}`))
	f.Add([]byte(`{"MemoryPages":16,"Deterministic":true,"Volumes":[{"Directory":"/v","Mount":"/m"}]}`))
	f.Add([]byte(`{"MemoryPages":16}{}`))

	f.Fuzz(func(t *testing.T, raw []byte) {
		s, err := readSettings(bytes.NewReader(raw))
		if err != nil {
			if strings.Contains(err.Error(), "\n") || s != nil {
				t.Fatalf("%+v beside %q", s, err)
			}
			return
		}

		if s.MemoryPages == 0 || s.MemoryPages > pagesMax || s.Deterministic && len(s.Volumes) > 0 {
			t.Fatalf("%q is taken for %+v", raw, s)
		}

		again, err := json.Marshal(s)
		if err != nil {
			t.Fatal(err)
		}
		if len(again) > settingsSizeMax { // JSON escaping made it larger
			return
		}
		if second, err := readSettings(bytes.NewReader(again)); err != nil || !reflect.DeepEqual(second, s) {
			t.Fatalf("%+v became %+v, %v", s, second, err)
		}
	})
}

func FuzzParseSubscriptions(f *testing.F) {
	f.Add([]byte{8: eventWrite, 16: 3, 95: 0})
	f.Fuzz(func(t *testing.T, raw []byte) {
		list, polls := sockets{3: 77}.parseSubscriptions(raw)
		for i, entry := range polls {
			if entry.Fd != -1 && entry.Fd != 77 || list[i].timeout < 0 {
				t.Fatalf("polls descriptor %d for %v", entry.Fd, list[i].timeout)
			}
		}
	})
}
