package workload

import "slices"

// MovedImage describes the image that a move has taken from Docker. In the cluster, that image has a digest which no registry
// knows. The spec keeps its origin, because the account that pulls at night is often not the one that has moved the project.
//
// A host that gets the image from no other host pulls it by that origin. It counts for InstanceDigest, because an older host cannot leave it out.
type MovedImage struct {
	// Digest is the image's digest in the cluster. It is zero if no move has sent the image.
	Digest [32]byte
	// RegistryDigest is its digest in the repository of Spec.Image. It is zero if Docker has not got the image from there.
	RegistryDigest [32]byte
}

// IsPulled reports whether Docker has got the image from its registry.
func (m MovedImage) IsPulled() bool { return m.RegistryDigest != [32]byte{} }

// RunsMovedImage reports whether the workload still has the image that a move has taken from Docker.
func (s *Spec) RunsMovedImage() bool {
	return s.MovedImage.Digest != [32]byte{} && s.MovedImage.Digest == s.ImageDigest
}

// ImageInRegistry returns the digest under which the registry has the workload's image, as far as the spec knows. It differs from
// ImageDigest only for an image that Docker has pulled, and that a move has taken from there.
func (s *Spec) ImageInRegistry() [32]byte {
	if s.RunsMovedImage() && s.MovedImage.IsPulled() {
		return s.MovedImage.RegistryDigest
	}
	return s.ImageDigest
}

func (m MovedImage) encode(w *tlvWriter) {
	w.putIf(m != MovedImage{}, tlvMovedImage, slices.Concat(m.Digest[:], m.RegistryDigest[:])...)
}

// decode need not check the length, because Decode rejects any input that does not encode back to the same bytes.
func (m *MovedImage) decode(r *reader) {
	value := r.remainder()
	copied := copy(m.Digest[:], value)
	copy(m.RegistryDigest[:], value[copied:])
}
