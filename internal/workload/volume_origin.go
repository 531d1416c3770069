package workload

import (
	"slices"

	"colloid.net/internal/workload/syntax"
)

// VolumeOrigin says why a Compose service has a volume. It does not concern the instances.
type VolumeOrigin struct {
	Anonymous Anonymity
	// Alias is the name under which the Compose file has come to mount the volume, or "". The volume keeps its own name, so that
	// no data moves, and every earlier release still finds that data.
	Alias string
}

// Anonymity is the kind of a volume that the Compose file has created without a name.
type Anonymity uint8

// The kinds of anonymous volume.
const (
	NotAnonymous   Anonymity = iota // also any volume that a version without this mark has deployed
	AnonymousFile                   // the file lists only the path
	AnonymousImage                  // only the image declares the path, with VOLUME
)

var anonymityNames = []string{AnonymousFile: "file", AnonymousImage: "image"}

// IsFromImage reports whether the service has got the volume for a VOLUME of its image.
func (v Volume) IsFromImage() bool { return v.Anonymous == AnonymousImage }

// VolumesFromImage returns the replicated volumes that the service has got for the VOLUMEs of its image.
func (s *Spec) VolumesFromImage() []Volume {
	return slices.DeleteFunc(slices.Clone(s.Volumes), func(v Volume) bool { return !v.IsFromImage() })
}

func (r *blockReader) anonymity(value syntax.Word) Anonymity {
	at := slices.Index(anonymityNames, value.Text)
	if at <= 0 {
		r.expected(value, "file or image")
		return NotAnonymous
	}
	return Anonymity(at)
}

// words returns the options of a volume's statement.
func (o VolumeOrigin) words() (words []string) {
	if o.Anonymous != NotAnonymous && o.Anonymous <= AnonymousImage {
		words = append(words, "anonymous="+anonymityNames[o.Anonymous])
	}
	if o.Alias != "" {
		words = append(words, "alias="+o.Alias)
	}
	return words
}

func (s *Spec) checkVolumeOrigins(l *problems) {
	for i, v := range s.Volumes {
		if v.Anonymous > AnonymousImage {
			l.add("volume", i, "volume %s has an unknown origin, expected anonymous=file or anonymous=image", v.Name)
		}
		if v.Alias != "" && !ValidName(v.Alias) {
			l.add("volume", i, "invalid alias %.80q, expected the name of a volume", v.Alias)
		}
	}
}

func encodeVolumeOrigins(w *tlvWriter, kind byte, s *Spec) {
	for i, v := range s.Volumes {
		w.putIf(v.VolumeOrigin != VolumeOrigin{}, kind, append([]byte{byte(i), byte(v.Anonymous)}, v.Alias...)...)
	}
}

func decodeVolumeOrigin(r *reader, s *Spec) {
	if i := int(r.byte()); i < len(s.Volumes) {
		s.Volumes[i].VolumeOrigin = VolumeOrigin{Anonymous: Anonymity(r.byte()), Alias: r.remainder()}
	}
}
