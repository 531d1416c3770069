package client

import (
	"bytes"
	"encoding/json"
	"strings"
	"testing"

	"colloid.net/ipc/api"
)

// isOneMessage reports whether err is a single printable message.
func isOneMessage(err error) bool {
	isControl := func(r rune) bool { return r < ' ' }
	return err != nil && err.Error() != "" && !strings.ContainsFunc(strings.ReplaceAll(err.Error(), "\n  ", ""), isControl)
}

// FuzzReadBounded checks that input is never silently truncated.
func FuzzReadBounded(f *testing.F) {
	f.Add([]byte("spread web { }"))
	f.Add([]byte{})
	f.Fuzz(func(t *testing.T, input []byte) {
		text, err := readBounded(bytes.NewReader(input), "the-file")
		if err == nil && !bytes.Equal(text, input) || err != nil && !strings.Contains(err.Error(), "the-file") {
			t.Fatalf("%q became %q, %v", input, text, err)
		}
	})
}

// FuzzUnderstand checks that daemon replies either round-trip or fail with a one-line error.
func FuzzUnderstand(f *testing.F) {
	f.Add([]byte(`{"cells":[{"id":"00000000000000aa"}],"workloads":[{"key":"spread.web"}]}`))
	f.Add([]byte(`{"cells":5}`))
	f.Add([]byte("{}}"))

	f.Fuzz(func(t *testing.T, reply []byte) {
		var status api.Status
		if err := understand(reply, &status); err != nil {
			if !isOneMessage(err) || !strings.Contains(err.Error(), "the same version") {
				t.Fatalf("%q", err)
			}
			return
		}

		again, err := json.Marshal(status)
		if err != nil {
			t.Fatal(err)
		}

		var second api.Status
		if err := understand(again, &second); err != nil || len(second.Cells) != len(status.Cells) ||
			len(second.Workloads) != len(status.Workloads) {
			t.Fatalf("%q became %q, %v", reply, again, err)
		}
	})
}
