package fence

import (
	"bytes"
	"testing"
)

func FuzzMapACL(f *testing.F) {
	f.Add([]byte("\x02\x00\x00\x00\x02\x00\x06\x00\x46\x00\x01\x70"))
	f.Fuzz(func(t *testing.T, input []byte) {
		stored := bytes.Clone(input)
		MapACL(stored, InnerID)

		again := bytes.Clone(stored)
		MapACL(again, VolumeID)
		MapACL(again, InnerID)
		if !bytes.Equal(again, stored) {
			t.Errorf("a restore and a snapshot have changed %x into %x", stored, again)
		}
	})
}
