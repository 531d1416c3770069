package filetree

import (
	"crypto/sha256"
	"errors"
	"fmt"
	"time"

	"colloid.net/internal/safepath"
	"colloid.net/internal/workload"
)

// ReadCopy returns a file, or a directory as ReadDirectory does. The caller has consent for it, so ReadCopy refuses only private files.
func (p *Project) ReadCopy(h *safepath.Handle, target string, hidden []string) ([]workload.File, error) {
	if err := refuseOwnState(h); err != nil {
		return nil, err
	}
	if err := p.checkPrivate(h.Path); err != nil {
		return nil, err
	}
	return readTree(h, target, hidden)
}

// stampRest exceeds the tick of the kernel's clock, within which a second write leaves a file's times as they are.
const stampRest = 20 * time.Millisecond

// errTooRecent ends a walk whose result would not show the next change.
var errTooRecent = errors.New("a file has only just changed")

// Stamp returns a text that changes with the files of a copy, and reads none of them. It is empty if a file has only just changed.
func Stamp(source, target string, hidden []string) (string, error) {
	top, _, err := safepath.Follow(source)
	if err != nil {
		return "", err
	}
	defer top.Close()

	sum, now, files := sha256.New(), time.Now(), 0
	err = walkCopy(top, target, hidden, func(h *safepath.Handle, _ string) error {
		changed := ChangeTime(h.Info)
		if now.Sub(changed).Abs() < stampRest {
			return errTooRecent
		}

		files++
		fmt.Fprintf(sum, "%q %d %d %d\n", h.Path, h.Info.Size(), h.Info.ModTime().UnixNano(), changed.UnixNano())
		return Check(h.Path, h.Info, files-1, 0)
	})

	switch {
	case errors.Is(err, errTooRecent):
		return "", nil
	case err != nil:
		return "", err
	}
	return fmt.Sprintf("%x", sum.Sum(nil)), nil
}
