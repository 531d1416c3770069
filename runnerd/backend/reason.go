package backend

import (
	"strings"

	"colloid.net/internal/cmdline"
)

// reasonMax is the length in bytes at which a reason is cut.
const reasonMax = 400

// Shorten returns reason as one line of about reasonMax bytes of valid UTF-8, which protobuf requires.
func Shorten(reason string) string {
	reason = cmdline.JoinRemedy(reason)
	if len(reason) > reasonMax {
		reason = reason[:reasonMax] + "..."
	}
	return strings.ToValidUTF8(reason, "?")
}
