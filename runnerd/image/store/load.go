package store

import (
	"fmt"
	"io"
	"os"
	"path/filepath"
	"slices"
	"strings"

	"colloid.net/runnerd/image/archive"
	"colloid.net/runnerd/image/manifest"
	"colloid.net/runnerd/image/registry"
)

// Load imports all images in an OCI layout or docker archive, calling loaded for each with its names in the archive. It
// is all-or-nothing, unless writing an image record fails. prefixes, if any, limits the names; see checkLocalNames.
func (s *Store) Load(file *os.File, architecture string, prefixes []string, progress Progress, loaded func(Image)) error {
	opened, err := archive.Open(file)
	if err != nil {
		return refusal{err}
	}
	defer opened.Close()

	for _, image := range opened.Images {
		if err := checkLocalNames(image.References, prefixes); err != nil {
			return refusal{err}
		}
	}
	defer s.beginImport()()

	fail := func(n int, outcome string, err error) error {
		if len(opened.Images) == 1 {
			return err
		}
		return fmt.Errorf("image %d of %d, %s: %w; %s", n+1, len(opened.Images), nameOf(&opened.Images[n]), err, outcome)
	}

	wanted := func(i *archive.Image) ImportSpec {
		return ImportSpec{References: i.References, Digest: i.Digest, Architecture: architecture, Loaded: true}
	}
	source := partialArchive{opened, filepath.Join(s.directory, KeptName)}

	staged := make([]documents, len(opened.Images))
	for n := range opened.Images {
		staged[n], err = s.stage(source, wanted(&opened.Images[n]), n, progress)
		if err == nil {
			err = checkNames(staged[n].record.References, opened.Images[n].References)
		}
		if err == nil {
			err = s.keepLoaded(source, opened.Images[n].Digest, &staged[n].record)
		}
		if err != nil {
			_ = s.pruneLayers()
			return fail(n, "nothing was loaded", err)
		}
	}

	for n := range opened.Images {
		entry := &opened.Images[n]
		image, err := s.adopt(wanted(entry), staged[n])
		if err != nil {
			_ = s.pruneLayers()
			return fail(n, fmt.Sprintf("%d images were loaded", n), err)
		}
		if len(entry.References) > 0 {
			image.References = entry.References
		}

		loaded(image)
	}

	return nil
}

// checkLocalNames keeps a deploy key from choosing the image of another project. Only below localhost/ does a client take
// a cell's word for what a name means. The prefix "shop-" covers shop, shop-web and shop/web.
func checkLocalNames(references, prefixes []string) error {
	for _, reference := range references {
		_, repository, _, _ := registry.Normalize(reference) // an invalid name is never resolved
		rest, isLocal := strings.CutPrefix(repository, "localhost/")
		name, _, _ := strings.Cut(rest, "/")

		isOwn := slices.ContainsFunc(prefixes, func(prefix string) bool { return strings.HasPrefix(name+"-", prefix) })
		if isLocal && len(prefixes) > 0 && !isOwn {
			return fmt.Errorf("this deploy key may not name an image %s: begin with localhost/%s", reference, prefixes[0])
		}
	}
	return nil
}

// partialArchive is an archive that may omit the blobs of images that were loaded before.
type partialArchive struct {
	archive Source
	kept    string // directory of those blobs
}

// Open implements Source.
func (p partialArchive) Open(digest manifest.Digest) (io.ReadCloser, error) {
	blob, err := p.archive.Open(digest)
	if err == nil {
		return blob, nil
	}
	if kept, keptErr := os.Open(filepath.Join(p.kept, KeptLoaded+digest.Hex())); keptErr == nil {
		return kept, nil
	}
	return nil, err
}

// nameOf returns the display name of an archived image.
func nameOf(i *archive.Image) string {
	if len(i.References) == 0 {
		return i.Digest.String()
	}
	return strings.Join(i.References[:min(len(i.References), 3)], ", ")
}

// checkNames rejects too many names rather than silently dropping some.
func checkNames(have, more []string) error {
	for _, name := range more {
		have = append(without(have, []string{name}), name)
	}
	if len(have) > referencesMax {
		return refuse("it would have %d names, expected at most %d: remove some with `colloid images rm NAME`", len(have),
			referencesMax)
	}
	return nil
}

var _ Source = (*archive.Archive)(nil)

// RemoveNames untags an image and deletes it if no names remain.
func (s *Store) RemoveNames(digest manifest.Digest, names []string) error {
	defer s.beginImport()()

	r, err := s.load(digest)
	if err != nil {
		return err
	}

	if left := without(r.References, names); len(left) > 0 {
		s.records.Lock()
		defer s.records.Unlock()
		r.References = left
		return s.save(digest, r)
	}

	if err := s.remove(digest); err != nil {
		return err
	}

	return s.pruneLayers()
}
