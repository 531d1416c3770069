package backup

import (
	"context"
	"fmt"
	"log/slog"
	"net/url"
	"slices"
	"strconv"
	"strings"

	"colloid.net/ipc/api"
	"colloid.net/ipc/blocks"
)

// A volume that has lost a sector needs its backups more than ever. Such a backup has zeros for the lost blocks, and lists them in the
// volume's tag. Every state that builds on it reads those blocks again.

// These keep a tag well within the length of a program's argument.
const (
	lostRangesMax = 1024
	lostFilesMax  = 8
	lostPathMax   = 200 // bytes
)

// lossOf describes some lost blocks, or returns nil if there are none. If they are too scattered, it includes the smallest gaps.
func lossOf(lost blocks.Set) *api.BackupLoss {
	if len(lost) == 0 {
		return nil
	}

	ranges := joinRanges(slices.Collect(lost.Runs()), 0)
	for gap := int64(blocks.Size); len(ranges) > lostRangesMax; gap *= 2 {
		ranges = joinRanges(ranges, gap)
	}
	return &api.BackupLoss{Ranges: blocks.Flatten(ranges)}
}

// joinRanges joins the neighbours among ascending ranges that are at most gap bytes apart.
func joinRanges(ranges []blocks.Range, gap int64) (joined []blocks.Range) {
	for _, r := range ranges {
		if last := len(joined) - 1; last >= 0 && r.Offset-joined[last].End() <= gap {
			joined[last].Length = r.End() - joined[last].Offset
		} else {
			joined = append(joined, r)
		}
	}
	return joined
}

// lostRanges returns the ranges of a loss, which may be nil.
func lostRanges(loss *api.BackupLoss) []blocks.Range {
	if loss == nil {
		return nil
	}
	return blocks.Pairs(loss.Ranges)
}

func hasSameBlocks(a, b *api.BackupLoss) bool { return slices.Equal(lostRanges(a), lostRanges(b)) }

// addLoss adds the blocks of a loss, which may be nil, to a set, and returns that set.
func addLoss(set blocks.Set, loss *api.BackupLoss) blocks.Set {
	for _, r := range lostRanges(loss) {
		set.Add(r)
	}
	return set
}

// changesSince is like disk.changes for a saved state, and includes the blocks that the state lacks.
func changesSince(d disk, saved api.BackupVolume) (blocks.Set, error) {
	changed, err := d.changes(saved.Content)
	if err != nil || changed == nil {
		return nil, err
	}
	return addLoss(changed, saved.Loss), nil
}

// formatLoss returns a loss as a URL query, which has neither colons nor commas. It returns "" for nil.
func formatLoss(loss *api.BackupLoss) string {
	if loss == nil {
		return ""
	}

	var numbers []string
	for _, n := range loss.Ranges {
		numbers = append(numbers, strconv.FormatInt(n, 10))
	}
	return url.Values{"ranges": {strings.Join(numbers, " ")}, "file": loss.Files, "more": {strconv.Itoa(loss.MoreFiles)}}.Encode()
}

// parseLoss reverses formatLoss. It reports false if the text is malformed.
func parseLoss(text string) (_ *api.BackupLoss, isValid bool) {
	if text == "" {
		return nil, true
	}

	values, _ := url.ParseQuery(text) // only the ranges matter, and those are checked below
	loss := &api.BackupLoss{Files: values["file"]}
	loss.MoreFiles, _ = strconv.Atoi(values.Get("more"))

	var end int64
	for pair := range slices.Chunk(strings.Fields(values.Get("ranges")), 2) {
		var r blocks.Range
		_, err := fmt.Sscan(strings.Join(pair, " "), &r.Offset, &r.Length)
		if err != nil || !r.Fits(blocks.ImageMax) || r.Offset < end {
			return nil, false
		}

		loss.Ranges = append(loss.Ranges, r.Offset, r.Length)
		end = r.End()
	}
	return loss, len(loss.Ranges) > 0
}

// nameLostFiles completes the Loss of a volume that has been saved. That examines all files, so a scheduled incremental backup does
// not repeat it for the same blocks.
func (j *job) nameLostFiles(ctx context.Context, c *capture) {
	if c.err != nil || c.Loss == nil {
		return
	}
	if hasSameBlocks(c.Loss, c.last.Loss) && !j.Requested && !j.Full {
		c.Loss = c.last.Loss
		return
	}

	err := j.withDisk(ctx, c, func(d disk) error {
		paths, count, err := d.filesIn(lostRanges(c.Loss))
		c.Loss = &api.BackupLoss{Ranges: c.Loss.Ranges, Files: paths, MoreFiles: max(0, count-len(paths))}
		return err
	})
	if err != nil {
		slog.Warn("cannot find the files that have lost sectors", "volume", c.Name, "error", err)
	}
}
