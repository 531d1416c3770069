package volumed

import (
	"errors"
	"testing"
)

func TestOnlyAReplyHasItsRemedyOnAnotherLine(t *testing.T) {
	err := errors.Join(errors.New("no snapshot"), errors.New("no space\n  Free some.\n  Or wait."))

	if got, want := describeWithRemedy(err), "no snapshot; no space\n  Free some.\n  Or wait."; got != want {
		t.Errorf("the reply has %q, want %q", got, want)
	}
	if got, want := describe(err), "no snapshot; no space. Free some. Or wait."; got != want {
		t.Errorf("the status has %q, want %q", got, want)
	}
}
