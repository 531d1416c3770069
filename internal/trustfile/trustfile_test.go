package trustfile

import (
	"strings"
	"testing"
)

func FuzzParse(f *testing.F) {
	f.Add("root " + strings.Repeat("ab", 32))
	f.Fuzz(func(t *testing.T, text string) {
		if p, err := Parse("trust.policy", []byte(text)); err == nil && p.Root.IsZero() && strings.HasPrefix(text, "root") {
			t.Fatal("a root line pins nothing")
		}
	})
}
