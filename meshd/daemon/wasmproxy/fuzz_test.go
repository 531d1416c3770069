package wasmproxy

import (
	"bytes"
	"encoding/binary"
	"strings"
	"testing"

	"colloid.net/ipc/api"
	"colloid.net/ipc/invoke"
)

// FuzzParseForwarded checks that the result is either a valid outcome or a one-line error naming the workload and cell.
func FuzzParseForwarded(f *testing.F) {
	f.Add(invoke.AppendOutcome([]byte{0, 0}, &invoke.Result{Output: []byte("x")}))
	f.Add([]byte{0})
	f.Add(binary.BigEndian.AppendUint16(nil, api.ErrorNotFound))
	f.Add(append(binary.BigEndian.AppendUint16(nil, api.ErrorBusy), messageBusy...))
	f.Add(append(binary.BigEndian.AppendUint16(nil, invoke.ErrorIO), "it\ntrapped\x1b[2J"...))

	f.Fuzz(func(t *testing.T, reply []byte) {
		response, again := parseForwarded("f", 0xabc, reply)
		switch {
		case again && response.Status == 0:
			return // the next cell is asked
		case response.Status == api.OK:
			if _, err := invoke.ParseOutcome(response.Payload); err != nil || again || !bytes.Equal(response.Payload, reply[2:]) {
				t.Fatalf("%x became %+v, %t, %v", reply, response, again, err)
			}
		case response.Status != api.Error || response.Errno == 0 || again && response.Errno != api.ErrorAgain:
			t.Fatalf("%x became %+v, %t", reply, response, again)
		case !strings.Contains(response.Text, "f") || !strings.Contains(response.Text, "0000000000000abc") ||
			len(response.Text) > invoke.TextMax+100 ||
			strings.IndexFunc(response.Text, func(r rune) bool { return r < ' ' || r > '~' }) >= 0:
			t.Fatalf("%x became %q", reply, response.Text)
		}
	})
}
