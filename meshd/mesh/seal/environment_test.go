package seal

import (
	"bytes"
	"testing"
)

// Decryption needs the matching cluster key, workload and digest. Equal plaintexts have equal ciphertexts.
// Covers: F83.
func TestSealedEnvironment(t *testing.T) {
	k, plain := testKey(1), []byte("PASSWORD=geheim")
	digest, sealed := SealEnvironment(k, k, "web", plain)
	again, sealedAgain := SealEnvironment(k, k, "web", plain)
	if digest != again || !bytes.Equal(sealed, sealedAgain) {
		t.Error("equal plaintexts have different ciphertexts")
	}
	if bytes.Contains(sealed, []byte("geheim")) {
		t.Error("not encrypted")
	}
	if got, err := OpenEnvironment(k, k, "web", digest, sealed); err != nil || !bytes.Equal(got, plain) {
		t.Fatalf("%q, %v", got, err)
	}

	other, _ := SealEnvironment(testKey(2), testKey(2), "web", plain)
	renamed, _ := SealEnvironment(k, k, "db", plain)
	changed, _ := SealEnvironment(k, k, "web", []byte("PASSWORD=geheim2"))
	if other == digest || renamed == digest || changed == digest {
		t.Error("different inputs have equal digests")
	}

	for name, open := range map[string]func() ([]byte, error){
		"other key":      func() ([]byte, error) { return OpenEnvironment(testKey(2), testKey(2), "web", digest, sealed) },
		"other workload": func() ([]byte, error) { return OpenEnvironment(k, k, "db", digest, sealed) },
		"other digest":   func() ([]byte, error) { return OpenEnvironment(k, k, "web", changed, sealed) },
		"cut":            func() ([]byte, error) { return OpenEnvironment(k, k, "web", digest, sealed[:len(sealed)-1]) },
		"nothing":        func() ([]byte, error) { return OpenEnvironment(k, k, "web", digest, nil) },
	} {
		if _, err := open(); err == nil {
			t.Errorf("%s: opens", name)
		}
	}

	for i := range sealed {
		flipped := bytes.Clone(sealed)
		flipped[i] ^= 1
		if _, err := OpenEnvironment(k, k, "web", digest, flipped); err == nil {
			t.Fatalf("opens with a flipped bit in byte %d", i)
		}
	}
}
