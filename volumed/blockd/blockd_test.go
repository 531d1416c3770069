package blockd

import (
	"bytes"
	"encoding/binary"
	"errors"
	"testing"

	"colloid.net/volumed/blockd/fuse"
	"colloid.net/volumed/blockd/replica"
	"colloid.net/volumed/holder"
)

func TestTheHoldersMemoryFitsTheRequestsAndTheStage(t *testing.T) {
	if fuse.SpareSize != holder.SpareSize {
		t.Errorf("the spare slots take %d bytes, but a holder leaves %d unlocked", fuse.SpareSize, holder.SpareSize)
	}
	if needed := fuse.MemorySize + replica.StageSize(logSize); needed > holder.MemorySize {
		t.Fatalf("a mount needs %d bytes, but a holder provides %d", needed, holder.MemorySize)
	}
}

func FuzzParsePolicy(f *testing.F) {
	f.Add([]byte("port 2000\nvolumes 3\ndelete false"))
	f.Add([]byte("port 22"))
	f.Add([]byte("witness s3:https://s3.test/bucket { s3_key a b; s3_region c }"))
	f.Add([]byte("witness https://[::1] { token ABCDEFGHIJKLMNOPQRSTUVWXYZ }"))
	f.Fuzz(func(t *testing.T, text []byte) {
		if policy, err := ParsePolicy("blockd.policy", text); err == nil && (policy.Port < 1024 || policy.Groups > groupsMax) {
			t.Fatalf("accepted %+v", policy)
		}
	})
}

func FuzzReadMessage(f *testing.F) {
	f.Add([]byte{1, 0, 0, 0, 1})
	f.Add([]byte{0xff, 0xff, 0xff, 0xff})
	f.Fuzz(func(t *testing.T, stream []byte) {
		_, err := readMessage(bytes.NewReader(stream))
		if len(stream) >= 4 && binary.LittleEndian.Uint32(stream) > frameMax && !errors.Is(err, errTooLarge) {
			t.Fatalf("began to read an oversized message: %v", err)
		}
	})
}
