package workload

import (
	"encoding/binary"
	"slices"
	"time"
)

// Marks is what the CLI remembers about a workload's images. A change restarts nothing. A host of format 3 would count the marks
// for InstanceDigest, so the CLI writes them only to hosts that know them.
type Marks struct {
	Source ImageSource
	// DeadlineSeconds lengthens the deadline of the present definition's update, or is 0. `colloid update` sets it.
	DeadlineSeconds uint16
	// Failed has the images that `up` keeps out, oldest first.
	Failed []FailedImage
}

// ImageSource says whether the file leaves the choice of the image to its registry.
type ImageSource uint8

// The sources of an image.
const (
	SourceUnknown ImageSource = iota // an earlier version has deployed the workload
	SourceTag                        // the file names only a tag
	SourceFixed                      // the file pins a digest, builds the image or forbids a pull
)

// FailedImage is an image that a workload has been rolled back from, or that has failed a rehearsal. An image with different
// digests in the cluster and in its registry has an entry for each.
type FailedImage struct {
	Digest      [32]byte
	Settings    uint64 // the SettingsDigest of the spec that had the image
	InRehearsal bool
}

// FailedImagesMax bounds Marks.Failed. A tag has long moved on from any older image.
const FailedImagesMax = 8

// IsZero reports whether there is nothing to store.
func (m Marks) IsZero() bool {
	return m.Source == SourceUnknown && m.DeadlineSeconds == 0 && len(m.Failed) == 0
}

// Find returns the entry of an image that has one of some digests, or nil.
func (m Marks) Find(digests ...[32]byte) *FailedImage {
	at := slices.IndexFunc(m.Failed, func(f FailedImage) bool { return slices.Contains(digests, f.Digest) })
	if at < 0 {
		return nil
	}
	return &m.Failed[at]
}

// Forget removes the entries of an image that has one of some digests.
func (m *Marks) Forget(digests ...[32]byte) {
	m.Failed = slices.DeleteFunc(slices.Clone(m.Failed), func(f FailedImage) bool { return slices.Contains(digests, f.Digest) })
	if len(m.Failed) == 0 {
		m.Failed = nil
	}
}

// Add marks an image as failed, and drops the oldest entry if there are too many.
func (m *Marks) Add(image FailedImage) {
	m.Forget(image.Digest)
	m.Failed = append(m.Failed, image)
	m.Failed = m.Failed[max(0, len(m.Failed)-FailedImagesMax):]
}

// SettingsDigest is like DefinitionDigest, but also leaves out the image.
func (s *Spec) SettingsDigest() uint64 { return s.WithImageOf(new(Spec)).DefinitionDigest() }

// WithImageOf returns a copy of the spec with the image of another.
func (s *Spec) WithImageOf(other *Spec) *Spec {
	spec := *s
	spec.Image, spec.ImageDigest, spec.Architecture = other.Image, other.ImageDigest, other.Architecture
	spec.ImageVolumes, spec.MovedImage = other.ImageVolumes, other.MovedImage
	return &spec
}

func (s *Spec) withMarks(m Marks) *Spec {
	spec := *s
	spec.Marks = m
	return &spec
}

// DiffersOnlyInMarks reports whether two specs are equal apart from their marks.
func DiffersOnlyInMarks(a, b *Spec) bool { return a.Digest() == b.withMarks(a.Marks).Digest() }

// UpdateDeadline returns the deadline that the file or `colloid update` has set, or 0 for the default.
func (s *Spec) UpdateDeadline() time.Duration {
	return time.Duration(max(s.Update.DeadlineSeconds, s.Marks.DeadlineSeconds)) * time.Second
}

func (m Marks) encode(w *tlvWriter) {
	if m.IsZero() {
		return
	}

	value := binary.BigEndian.AppendUint16([]byte{byte(m.Source)}, m.DeadlineSeconds)
	for _, f := range m.Failed {
		value = binary.BigEndian.AppendUint64(append(value, f.Digest[:]...), f.Settings)
		value = append(value, boolByte(f.InRehearsal))
	}
	w.put(tlvMarks, value)
}

func (m *Marks) decode(r *reader) {
	*m = Marks{Source: ImageSource(r.byte()), DeadlineSeconds: r.uint16()}
	for len(r.rest) > 0 {
		m.Failed = append(m.Failed, FailedImage{[32]byte(r.take(32)), binary.BigEndian.Uint64(r.take(8)), r.byte() != 0})
	}
}
