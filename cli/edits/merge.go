package edits

import (
	"encoding/hex"
	"errors"
	"fmt"
	"maps"
	"path"
	"slices"

	"colloid.net/cli/filetree"
	"colloid.net/internal/workload"
	"colloid.net/ipc/api"
)

// An edit merges three states of a copy: the record, the source and the deployed files. It has only the paths at which the source
// differs from the record. All other files stay as they are deployed, whether a rollback or another machine has put them there.

// The reasons why a copy waits for `up`.
var (
	errDeployedElsewhere = errors.New("a deploy from another machine has changed")
	errRestored          = errors.New("a restore has brought back other files than this host had sent")
)

// merge puts the changes of some sources into an environment. It returns the result, and the sources that have changed it.
func (w *sender) merge(environment *workload.Environment, readings []*reading) (encoded []byte, included []*reading) {
	for _, r := range readings {
		stored := r.FilesIn(environment)
		if len(stored) == 0 { // a deploy from another machine has removed the mount
			w.readings = slices.DeleteFunc(w.readings, func(other *reading) bool { return other == r })
			continue
		}

		if r.err == nil {
			r.err = w.findChanges(r, stored)
		}
		if r.err != nil {
			continue
		}
		if !slices.ContainsFunc(r.changes, func(path string) bool { return r.deployed[path] != r.hashes[path] }) {
			r.noteSent()
			continue
		}

		next := r.putIn(environment, r.changes)
		text, err := workload.EncodeEnvironment(next)
		if err != nil {
			r.err = explainEncoding(next, err)
			continue
		}

		environment, encoded = next, text
		included = append(included, r)
	}
	return encoded, included
}

// findChanges sets the deployed hashes and the changes of a reading, or returns why none of the changes can be sent.
func (w *sender) findChanges(r *reading, stored []workload.File) error {
	if err := r.fit(stored); err != nil {
		return err
	}

	r.deployed = hashesOf(r.Copy, stored)
	if err := r.completeRecord(stored); err != nil {
		return err
	}

	recorded := hashes(r.Files)
	r.changes = r.withRelatives(slices.DeleteFunc(recorded.differences(r.hashes), func(path string) bool { return r.restless[path] }))
	at := slices.IndexFunc(r.changes, func(path string) bool {
		deployed := r.deployed.content(path)
		return deployed != recorded.content(path) && deployed != r.hashes.content(path)
	})
	if at < 0 {
		return nil
	}

	releases, err := w.session.Releases(w.Project)
	if err == nil && w.isDeployedElsewhere(releases) {
		return fmt.Errorf("%w %s too", errDeployedElsewhere, r.changes[at])
	}
	return err
}

// completeRecord takes the deployed files as the record, if that is from format 3 or from before a restore. They must be the files
// that the host has sent, or those that it has now.
func (r *reading) completeRecord(stored []workload.File) error {
	if r.Files != nil && !r.IsRestored {
		return nil
	}

	wereSent := r.deployed.hasContentOf(r.Files)
	if r.Files == nil {
		wereSent = r.Hash == "" || r.Hash == wholeHash(r.Copy, stored)
	}

	switch {
	case wereSent || r.deployed.hasContentOf(r.hashes):
		r.Files, r.IsRestored, r.Replaced = r.deployed, false, nil
		return nil
	case r.IsRestored:
		return errRestored
	}
	return fmt.Errorf("a rollback or %w it too", errDeployedElsewhere)
}

// withRelatives completes some changed paths, so that each file has its directory. The result is sorted.
func (r *reading) withRelatives(changed []string) []string {
	isChanged := map[string]bool{}
	for _, name := range changed {
		isChanged[name] = true
		for above := path.Dir(name); r.hashes[name] != "" && r.hashes.isDirectory(above) && !r.deployed.isDirectory(above); above = path.Dir(above) {
			isChanged[above] = true
		}
	}

	// A directory that has gone takes along the files that others have deployed in it.
	for name := range r.deployed {
		for above := path.Dir(name); r.deployed.isDirectory(above) && above != r.Target; above = path.Dir(above) {
			if isChanged[above] && !r.hashes.isDirectory(above) {
				isChanged[name] = true
			}
		}
	}
	return slices.Sorted(maps.Keys(isChanged))
}

// isDeployedElsewhere reports whether the workload's files come from a later deploy than the recorded one. After a rollback, they come
// from the release to which it has returned. releases has the newest first.
//
// The releases are not signed. But a daemon that lies decides only whether the host sends its own changes.
func (w *sender) isDeployedElsewhere(releases []api.Release) bool {
	own := slices.IndexFunc(releases, func(r api.Release) bool {
		return r.RollbackTo == 0 && w.Deployed != "" && w.filesOf(r) == w.Deployed
	})

	for at := 0; at < len(releases); {
		r := releases[at]
		switch {
		case own >= 0 && at >= own:
			return false
		case r.RollbackTo != 0:
			if own < 0 || r.RollbackTo <= releases[own].Number {
				return false
			}

			distance := slices.IndexFunc(releases[at+1:], func(old api.Release) bool { return old.Number == r.RollbackTo })
			if distance < 0 {
				return true
			}
			at += 1 + distance
		case at+1 < len(releases) && w.filesOf(r) == w.filesOf(releases[at+1]):
			at++
		default:
			return true
		}
	}
	return true
}

// filesOf returns the digest of the workload's environment in a release, as in record.Deployed.
func (w *sender) filesOf(r api.Release) string {
	for _, revision := range r.Revisions {
		if spec, err := workload.Decode(revision.Spec); err == nil && revision.Key == w.Key {
			return digestText(spec.ReleaseEnvironment())
		}
	}
	return ""
}

func digestText(digest [32]byte) string { return hex.EncodeToString(digest[:]) }

// noteSent records that the cluster has a reading's changes.
func (r *reading) noteSent() {
	r.Files = hashes(r.Files).with(r.hashes, r.changes)
	r.Hash = noHash
	if r.isSent() {
		r.Hash = r.hash
	}
}

// noteEdit is like noteSent for changes that were written as an edit. A concurrent deploy can still discard that edit, so noteEdit
// also saves the hashes that it has replaced, for forgetEdits.
func (r *reading) noteEdit(digest [32]byte) {
	replaced := hashes{}
	for path, before := range r.Replaced {
		if r.deployed[path] == r.Files[path] { // otherwise a rollback or a deploy has undone that edit
			replaced[path] = before
		}
	}
	for _, path := range r.changes {
		if _, isListed := replaced[path]; !isListed {
			replaced[path] = r.Files[path]
		}
	}

	r.Replaced, r.SentIn = replaced, digestText(digest)
	r.noteSent()
}

// forgetEdits makes the changes of an edit that has lost a race count as unsent. That race may have dropped earlier edits too.
func (c *followed) forgetEdits() {
	if c.Files != nil {
		c.Files = hashes(c.Files).with(c.Replaced, slices.Collect(maps.Keys(c.Replaced)))
	}
	c.Hash, c.SentIn, c.Replaced = noHash, "", nil
}

// putIn returns an environment that has the source's files at some sorted paths, or no file where the source has none.
func (r *reading) putIn(e *workload.Environment, paths []string) *workload.Environment {
	isListed := func(f workload.File) bool {
		_, found := slices.BinarySearch(paths, f.Path)
		return found
	}

	next := *e
	next.Files = slices.DeleteFunc(slices.Clone(e.Files), isListed)
	for _, f := range r.files {
		if isListed(f) {
			next.Files = append(next.Files, f)
		}
	}
	return &next
}

// fit prepares a source's files to take the place of the stored ones, whose first is at the target.
func (r *reading) fit(stored []workload.File) error {
	isEmpty := func(files []workload.File) bool { return len(files) == 1 && len(files[0].Content) == 0 }
	switch {
	case r.files[0].Type() != stored[0].Type():
		return errors.New("it has changed between a file and a directory")
	case isEmpty(r.files) && !isEmpty(stored): // as after a failed download, or while a disk is not mounted
		return errors.New("it has become empty")
	}

	if r.HasOwnMode {
		r.files[0].Mode, r.files[0].Owner = stored[0].Mode, stored[0].Owner
	}
	return nil
}

// explainEncoding tells an environment that is too large from one with an invalid path.
func explainEncoding(e *workload.Environment, err error) error {
	size := 0
	for _, f := range e.Files {
		size += len(f.Path) + len(f.Content)
	}

	if size < workload.EnvironmentSizeMax && len(e.Files) <= workload.EnvironmentFilesMax {
		return err
	}
	return fmt.Errorf("together with the service's other files, it %w of %d files and %d MiB",
		filetree.ErrTooLarge, workload.EnvironmentFilesMax, workload.EnvironmentSizeMax>>20)
}
