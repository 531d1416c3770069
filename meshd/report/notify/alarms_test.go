package notify

import (
	"strings"
	"testing"

	"colloid.net/meshd/mesh/wire"
)

func FuzzParseRecord(f *testing.F) {
	f.Add([]byte("disk-full\ncritical\nhost\nhint\n" + strings.Repeat("é", 400)))
	f.Fuzz(func(t *testing.T, value []byte) {
		r, valid := parseRecord(value)
		if !valid {
			return
		}
		encoded := r.encode()
		if again, valid := parseRecord(encoded); !valid || again.severity != r.severity || len(encoded) > wire.ValueMax {
			t.Errorf("%q is encoded as %q", value, encoded)
		}
	})
}
