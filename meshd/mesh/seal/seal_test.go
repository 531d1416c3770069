package seal

import (
	"bytes"
	"crypto/sha256"
	"encoding/hex"
	"fmt"
	"strings"
	"testing"
)

func testKey(seed byte) (k Key) {
	for i := range k {
		k[i] = seed + byte(i)
	}
	return k
}

func TestKeysAreNotPrinted(t *testing.T) {
	k := testKey(0x41)
	for _, verb := range []string{"%v", "%+v", "%#v", "%s", "%x", "%q", "%d"} {
		for _, text := range []string{fmt.Sprintf(verb, k), fmt.Sprintf(verb, &k), fmt.Sprintf(verb,
			struct{ K Key }{k})} {
			if strings.Contains(text, "414243") || strings.Contains(text, "ABC") || strings.Contains(text, "65 66") ||
				strings.Contains(text, "0x41") {
				t.Errorf("verb %s shows the key: %s", verb, text)
			}
		}
	}
}

// Covers: F7.
func TestDerivedValuesGolden(t *testing.T) {
	k := testKey(1)
	k0, k1 := HashKey(k)
	sum := sha256.Sum256(k[:])
	if id := fmt.Sprintf("%016x", ClusterID(k)); id != hex.EncodeToString(sum[:8]) {
		t.Errorf("cluster id %s", id)
	}
	if got := fmt.Sprintf("%016x %016x", k0, k1); got != goldenHashKey {
		t.Errorf("hash key %s, want %s", got, goldenHashKey)
	}
	if o0, o1 := HashKey(testKey(2)); o0 == k0 || o1 == k1 {
		t.Error("two clusters have the same hash key")
	}
}

const goldenHashKey = "b94fab11a3724f51 3d2dbd24b1e1f749"

func TestGenerateKey(t *testing.T) {
	if k, err := GenerateKey(bytes.NewReader(bytes.Repeat([]byte{7}, 32))); err != nil || k[31] != 7 {
		t.Errorf("%v", err)
	}
	if _, err := GenerateKey(bytes.NewReader(make([]byte, 31))); err == nil {
		t.Error("short random source")
	}
	if _, err := GenerateKey(bytes.NewReader(make([]byte, 32))); err == nil {
		t.Error("accepted a random source that returns only zeros")
	}
}
