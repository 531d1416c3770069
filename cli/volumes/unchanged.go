package volumes

import (
	"context"
	"encoding/hex"
	"strings"

	"colloid.net/cli/client"
	"colloid.net/cli/exit"
	"colloid.net/cli/filetree"
)

// CheckUnchanged walks the sources of the filled volumes once more, and fails if one has changed since its last pass. Copying the
// other volumes may have taken minutes, in which a cron job or a one-off container may have written there.
func (f *Filler) CheckUnchanged(ctx context.Context, s *client.Session) error {
	for _, fill := range f.Filled {
		if fill.walked == "" { // it has started empty
			continue
		}

		now, err := fill.walkAgain(ctx, s)
		if err != nil {
			return exit.Wrap("look at "+fill.Directory+" again", err)
		}
		if now != fill.walked {
			return exit.Errorf(exit.Failed, "%s has changed since it was copied\n"+
				"  Pause the cron jobs and other programs that write there.", fill.Directory)
		}
	}
	return nil
}

func (f *Fill) walkAgain(ctx context.Context, s *client.Session) (walked string, _ error) {
	if !f.IsOnHost {
		return hashWalk(f.tree.data)
	}

	host, err := sessionOn(s, f.Import.Host)
	if err != nil {
		return "", err
	}
	if _, isRemote := host.Destination(); !isRemote {
		return f.walkHere()
	}

	err = f.runOn(ctx, host, []string{"--walk"}, func(line string) error {
		walked = strings.TrimPrefix(line, lineWalked)
		return nil
	})
	return walked, err
}

func (f *Fill) walkHere() (string, error) {
	data, err := f.openHere("")
	if filetree.IsGone(err) {
		return "", nil
	}
	if err != nil {
		return "", err
	}
	return hashWalk(data)
}

// WalkHere walks the source on this host, and prints the hash of that walk for the command that has called it.
func (f *Fill) WalkHere(a *client.App) error {
	walked, err := f.walkHere()
	if err != nil {
		return exit.Errorf(exit.Failed, "%w", err)
	}

	a.Data("%s%s", lineWalked, walked)
	return nil
}

// hashWalk returns the text of a walkHash, or "" if the files change during the walk.
func hashWalk(data *filetree.Data) (string, error) {
	hash := newWalkHash()
	err := data.Walk(func(e filetree.Entry) error {
		hash.add(e)
		return nil
	})
	if filetree.IsGone(err) {
		return "", nil
	}
	return hash.String(), err
}

func (h *walkHash) String() string { return hex.EncodeToString(h.Sum(nil)) }
