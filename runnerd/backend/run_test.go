package backend

import (
	"fmt"
	"math"
	"strings"
	"testing"

	"colloid.net/runnerd/procfs"
	"colloid.net/runnerd/record"
	"colloid.net/runnerd/shim"
	"colloid.net/runnerd/wasm"
)

func FuzzParseInstanceID(f *testing.F) {
	f.Add(InstanceID{KeyHash: 1, Slot: 2, Digest: 3}.String())
	f.Add("0000000000000001-02-0000000000000003")
	f.Add("0000000000000001-65536-0000000000000003")
	f.Fuzz(func(t *testing.T, name string) {
		if id, ok := ParseInstanceID(name); ok && id.String() != name {
			t.Fatalf("%q became %s", name, id)
		}
	})
}

// FuzzParseExit checks that only a valid exit code for the right process is accepted.
func FuzzParseExit(f *testing.F) {
	for _, code := range []string{"0", "137", "-1", "256", "4294967296", "x"} {
		f.Add([]byte("boot \"b\"\ncode \"" + code + "\"\npid \"5\"\nreason \"r\"\nticks \"6\"\n"))
	}

	p := procfs.Process{PID: 5, StartTicks: 6}
	f.Fuzz(func(t *testing.T, text []byte) {
		r, err := record.Parse(text)
		if err != nil {
			return
		}

		code, reason := parseExit(r, "b", p)
		if code < shim.UnknownCode || code > exitCodeMax || code == shim.UnknownCode && reason == "" && r.Get("code") != "-1" {
			t.Fatalf("%q became %d %q", text, code, reason)
		}
		if found := parseProcess(r, "b"); found.PID < 0 || found.PID > math.MaxInt32 || found == (procfs.Process{}) &&
			code != shim.UnknownCode {
			t.Fatalf("%q is about %+v", text, found)
		}
	})
}

// FuzzParseReason checks that the result is the last non-empty reason in the input.
func FuzzParseReason(f *testing.F) {
	f.Add("x\n" + wasm.ReasonPrefix + "it is no module\n" + wasm.ReasonPrefix + "\n")
	f.Fuzz(func(t *testing.T, tail string) {
		reason := parseReason(tail)
		if reason != "" && (strings.Contains(reason, "\n") || !strings.Contains(tail, wasm.ReasonPrefix+reason)) {
			t.Fatalf("%q out of %q", reason, tail)
		}
		if got := parseReason(fmt.Sprintf("%s\n%slast\n", tail, wasm.ReasonPrefix)); got != "last" {
			t.Fatalf("%q", got)
		}
	})
}
