package workload

import (
	"strings"
	"testing"
)

func TestInvalidNetworksAndAliases(t *testing.T) {
	for want, change := range map[string]func(*Spec){
		"invalid name \"A\"":  func(s *Spec) { s.Networks = []string{"A"} },
		"invalid name \"a.\"": func(s *Spec) { s.Aliases = []Alias{{Name: "a."}} },
		"twice":               func(s *Spec) { s.Networks = []string{"a", "a"} },
		"not in network":      func(s *Spec) { s.Aliases = []Alias{{Name: "db", Network: "shop"}} },
		"cannot be isolated":  func(s *Spec) { s.Runtime, s.Image, s.Networks = RuntimeProcess, "/a", []string{"a"} },
	} {
		s := &Spec{Runtime: RuntimeOCI, Image: "redis"}
		change(s)
		if err := s.Validate(); err == nil || !strings.Contains(err.Error(), want) {
			t.Errorf("got %v, want an error containing %q", err, want)
		}
	}
}
