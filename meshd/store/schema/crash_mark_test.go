package schema

import (
	"bytes"
	"testing"
)

func FuzzCrashMark(f *testing.F) {
	f.Add(AppendCrashMark(nil, CrashMark{Digest: 7, Time: 1e9}))
	f.Fuzz(func(t *testing.T, value []byte) {
		if m, ok := ParseCrashMark(value); ok && !bytes.HasPrefix(value, AppendCrashMark(nil, m)) {
			t.Errorf("%x is read as %+v", value, m)
		}
	})
}
