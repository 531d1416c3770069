package summary

import (
	"strings"
	"testing"

	"colloid.net/internal/workload"
	"colloid.net/ipc/api"
)

func TestStatusNamesAPortThatIsWiderThanItsLine(t *testing.T) {
	for ports, want := range map[string]string{
		"port *:5432:5432": "Write both 0.0.0.0:5432:5432 and [::]:5432:5432",
		"port 5432:5432":   "write both 0.0.0.0:5432:5432 and [::]:5432:5432",

		"port 0.0.0.0:5432:5432":                      "",
		"port 0.0.0.0:5432:5432; port [::]:5432:5432": "",
	} {
		blocks, err := workload.Parse("test", []byte("spread db { image a; "+ports+" }"))
		if err != nil {
			t.Fatal(err)
		}

		var hints string
		ExposedPorts("spread.db", blocks[0].Spec, func(a api.Alarm) { hints += a.Hint })
		if !strings.Contains(hints, want) || (hints == "") != (want == "") {
			t.Errorf("%s: got %q, want %q", ports, hints, want)
		}
	}
}
