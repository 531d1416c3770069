package volumes

import (
	"io"
	"strings"
	"testing"

	"colloid.net/cli/client"
	"colloid.net/cli/exit"
)

func TestAFillThatNeedsAnAdminAdvisesNoRepeat(t *testing.T) {
	for cause, remedy := range map[error]string{
		io.ErrUnexpectedEOF: "Deploy again.",
		exit.Errorf(exit.Failed, "restore: %w", client.ErrNotAuthorized): "an admin's key",
	} {
		if err := new(Fill).failure(cause); !strings.Contains(err.Error(), remedy) {
			t.Errorf("the error %q lacks %q", err, remedy)
		}
	}
}
