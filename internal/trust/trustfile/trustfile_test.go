package trustfile

import (
	"strings"
	"testing"
)

func FuzzParse(f *testing.F) {
	f.Add("root " + strings.Repeat("ab", 32))
	f.Add("# root x\nmax_age 20s; root " + strings.Repeat("ab", 32) + " # note\non_stale stop")
	f.Add("on_skew stop")

	f.Fuzz(func(t *testing.T, text string) {
		want, _ := Parse(PolicyName, []byte(text))
		want.Root = [32]byte{1}
		if got, err := Parse(PolicyName, WithRoot([]byte(text), want.Root)); err != nil || got != want {
			t.Fatalf("after pinning: %+v, %v; want %+v", got, err, want)
		}
		if p, err := Parse("trust.policy", []byte(text)); err == nil && p.Root.IsZero() && strings.HasPrefix(text, "root") {
			t.Fatal("a root line pins nothing")
		}
	})
}
