package workloads

import (
	"errors"
	"fmt"
	"slices"
	"testing"

	"colloid.net/ipc/operator"
)

func TestTwoHostsMustAgreeOnATag(t *testing.T) {
	// Each letter is one host's digest. L is that of a loaded image, and a hyphen is a failure.
	for hosts, want := range map[string]string{
		"aa": "a true", "baa": "a true", "-a-a": "a true", "Laa": "a true",
		"a": "a false", "-a-": "a false", "LL": "L false",
		"ab": "error", "ab-": "error", "-L": "error",
	} {
		var answers []answer
		for _, letter := range hosts {
			next := answer{resolved: &operator.Resolved{Digest: string(letter), Loaded: letter == 'L'}}
			if letter == '-' {
				next = answer{err: errors.New("unreachable")}
			}
			answers = append(answers, next)
		}

		got := "error"
		chosen, isConfirmed := agree(answers[0], slices.Values(answers[1:]))
		if chosen.err == nil {
			got = fmt.Sprintf("%s %v", chosen.resolved.Digest, isConfirmed)
		}
		if got != want {
			t.Errorf("%s: got %s, want %s", hosts, got, want)
		}
	}
}
