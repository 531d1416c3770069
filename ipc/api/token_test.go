package api

import (
	"testing"
)

func FuzzToken(f *testing.F) {
	f.Add(GenerateToken())
	f.Fuzz(func(t *testing.T, text string) {
		if k, err := ParseToken(text); err == nil && FormatToken(k) != text {
			t.Fatalf("%q has another form", text)
		}
	})
}
