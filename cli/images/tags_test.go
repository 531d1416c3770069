package images

import (
	"errors"
	"fmt"
	"slices"
	"strings"
	"testing"

	"colloid.net/ipc/operator"
)

func TestTwoHostsMustAgreeOnATag(t *testing.T) {
	// Each letter is one host's digest. L is that of a loaded image, and a hyphen is a failure. An exclamation mark
	// stands for a cluster that requires signatures.
	for hosts, want := range map[string]string{
		"aa": "a true", "baa": "a true", "-a-a": "a true", "Laa": "a true",
		"a": "a false", "-a-": "a false", "LL": "L false",
		"ab": "error", "ab-": "error", "-L": "error",
		"!baa": "a true", "!a-": "error", "!a--": "error", "!aLL": "L false",
	} {
		var answers []answer
		for _, letter := range strings.TrimPrefix(hosts, "!") {
			next := answer{resolved: &operator.Resolved{Digest: string(letter), Loaded: letter == 'L'}}
			if letter == '-' {
				next = answer{err: errors.New("unreachable")}
			}
			answers = append(answers, next)
		}

		got := "error"
		chosen, isConfirmed := agree(answers[0], slices.Values(answers[1:]), hosts[0] == '!')
		if chosen.err == nil {
			got = fmt.Sprintf("%s %v", chosen.resolved.Digest, isConfirmed)
		}
		if got != want {
			t.Errorf("%s: got %s, want %s", hosts, got, want)
		}
	}
}
