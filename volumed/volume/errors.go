package volume

import (
	"errors"
	"fmt"
	"strings"

	"colloid.net/internal/cmdline"
	"colloid.net/volumed/holder"
)

// ReportAfter is the number of consecutive failures that status reports. Single ones are normal around a failover.
const ReportAfter = 3

// ErrNotOwner is temporary: the request may have overtaken meshd's command to open the volume.
var ErrNotOwner = errors.New("the host does not own the volume at the moment\n  See `colloid volumes`.")

// ErrUntrusted refuses to restore or copy a snapshot of a volume that was damaged.
var ErrUntrusted = errors.New("the snapshot may have wrong data, because its volume was damaged\n" +
	"  Export it, and check its files.")

// IsTemporary reports whether a client may repeat the request that has failed with err.
func IsTemporary(err error) bool {
	return errors.Is(err, ErrNotOwner) || errors.Is(err, holder.ErrNotOwner) || errors.Is(err, holder.ErrNotMounted)
}

// Unknown returns the error for a volume that volumed does not serve. A copy may still be on disk, because meshd
// names the cell's volumes only after it has synced.
func Unknown(group string) error {
	return fmt.Errorf("the host has no copy of volume %.80q, or has just started and not opened it yet", group)
}

// Describe returns an error as one bounded line of valid UTF-8, or "" for nil.
func Describe(err error) string {
	return cmdline.JoinRemedy(DescribeWithRemedy(err))
}

// DescribeWithRemedy is like describe, but keeps the indented lines of a remedy, which the CLI prints as they are.
func DescribeWithRemedy(err error) string {
	if err == nil {
		return ""
	}
	text := strings.NewReplacer("\n  ", "\n  ", "\n", "; ").Replace(err.Error())
	return strings.ToValidUTF8(text[:min(len(text), 16<<10)], "?")
}
