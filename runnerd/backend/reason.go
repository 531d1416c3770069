package backend

import (
	"slices"
	"strings"

	"colloid.net/internal/cmdline"
)

// reasonMax is the length in bytes at which a reason is cut.
const reasonMax = 400

// Shorten returns reason as one line of about reasonMax bytes of valid UTF-8, which protobuf requires.
func Shorten(reason string) string {
	causes := strings.Split(cmdline.JoinRemedy(reason), "\n") // errors.Join writes one on each line
	reason = strings.Join(slices.Compact(causes), "; ")
	if len(reason) > reasonMax {
		reason = reason[:reasonMax] + "..."
	}
	return strings.ToValidUTF8(reason, "?")
}
