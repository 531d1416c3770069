package volume

import (
	"errors"
	"testing"
)

func TestOnlyAReplyHasItsRemedyOnAnotherLine(t *testing.T) {
	err := errors.Join(errors.New("no snapshot"), errors.New("no space\n  Free some.\n  Or wait."))

	if got, want := DescribeWithRemedy(err), "no snapshot; no space\n  Free some.\n  Or wait."; got != want {
		t.Errorf("the reply has %q, want %q", got, want)
	}
	if got, want := Describe(err), "no snapshot; no space. Free some. Or wait."; got != want {
		t.Errorf("the status has %q, want %q", got, want)
	}
}
