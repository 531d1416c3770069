package output

import (
	"slices"
	"testing"
)

func TestGroupSaysEachThingOnce(t *testing.T) {
	got := Group("a\n  Do this.\nplain", "", "b", "  Do that.", "c\n  Do this.")
	if want := []string{"plain", "a", "c", "  Do this.", "b", "  Do that."}; !slices.Equal(got, want) {
		t.Errorf("got %q, want %q", got, want)
	}
}

func TestAnArgumentCannotBeginAMessage(t *testing.T) {
	for got, want := range map[string]string{
		SafeSprintf("%s failed\n  Retry.", "a\nb\x1b"):        "a?b? failed\n  Retry.",
		SafeSprintf("(%s)", "a failed\n  Retry.\n  Or wait."): "(a failed. Retry. Or wait.)",
	} {
		if got != want {
			t.Errorf("got %q, want %q", got, want)
		}
	}
}

func TestGroupDropsRepeatedMessages(t *testing.T) {
	got := Group("a\n  Do this.", "plain", "b\n  Do this.", "a\n  Do this.", "plain")
	if want := []string{"plain", "a", "b", "  Do this."}; !slices.Equal(got, want) {
		t.Errorf("got %q, want %q", got, want)
	}
}
