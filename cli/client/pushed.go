package client

import (
	"fmt"
	"net/url"
	"path"
	"path/filepath"
	"slices"
	"strings"

	"colloid.net/internal/workload"
	"colloid.net/ipc/api"
	"colloid.net/ipc/operator"
)

// PushedImage is this machine's record of the image that it last pushed or loaded into a cluster under a name. Unlike a
// cell's own tags, no other operator can change it, and it does not depend on the cell that a command reaches.
type PushedImage struct {
	operator.Resolved
	// Applied lists the keys of the workloads that have had this image. Any other that they have now is newer.
	Applied []string `json:"applied,omitempty"`
	// RegistryDigests are the digests under which the name's own repository has had this image. Without any, the name may
	// belong to a stranger in the registry, so a pull must not follow it.
	RegistryDigests []string `json:"registry_digests,omitempty"`
	// UnconfirmedDigests are those that the builder lists, and about which the registry has not answered yet.
	UnconfirmedDigests []string    `json:"unconfirmed_digests,omitempty"`
	Origin             OriginState `json:"origin,omitempty"`
}

// OriginState says how far the digests of a record can be trusted to be complete.
type OriginState string

// The states of an origin. An earlier version's pull kept a pushed image if the registry failed, and scripts may rely on that.
const (
	OriginUnknown  OriginState = ""         // an earlier version has pushed the image, and has left out what it could not confirm
	OriginRetraced OriginState = "retraced" // likewise, but Docker has supplied the digests since
	OriginTraced   OriginState = "traced"
)

// FollowsRegistry reports whether a pull may replace the image with a newer one from the name's registry.
func (p *PushedImage) FollowsRegistry() bool { return len(p.RegistryDigests) > 0 }

// IsSame reports whether an image in the cluster is the one to which its registry gives a digest. p may be nil.
func (p *PushedImage) IsSame(inCluster, inRegistry string) bool {
	isPushedCopy := p != nil && p.Digest == inCluster && slices.Contains(p.RegistryDigests, inRegistry)
	return isPushedCopy || inCluster == inRegistry
}

// RegistryDigestsOf returns the digests under which the registry has a workload's image, if that was pushed or moved. p may be nil.
func (p *PushedImage) RegistryDigestsOf(spec *workload.Spec) (digests [][32]byte) {
	if spec.RunsMovedImage() && spec.MovedImage.IsPulled() {
		digests = append(digests, spec.MovedImage.RegistryDigest)
	}
	if p == nil || p.Digest != ImageDigest(spec) {
		return digests
	}

	for _, text := range slices.Concat(p.RegistryDigests, p.UnconfirmedDigests) {
		if digest, isValid := ParseDigest(text); isValid {
			digests = append(digests, digest)
		}
	}
	return digests
}

// RecordOfMove returns the record that the account has which has moved a workload from Docker. It is nil unless the workload
// still has that image.
func RecordOfMove(spec *workload.Spec) *PushedImage {
	if !spec.RunsMovedImage() {
		return nil
	}

	record := &PushedImage{Digest: ImageDigest(spec), Loaded: true, Origin: OriginTraced}
	if spec.MovedImage.IsPulled() {
		record.RegistryDigests = []string{fmt.Sprintf("sha256:%x", spec.MovedImage.RegistryDigest)}
	}
	return record
}

// pushedName is the directory that has the [PushedImages] of all clusters.
const pushedName = "pushed"

// PushedImages is the directory with the records of one cluster. It is empty if there is no place for them.
type PushedImages string

// PushedImages returns the records of the selected cluster. Do not keep the result: another command may create the link's key,
// which moves the records.
func (a *App) PushedImages() PushedImages {
	directory := a.recordDirectory()
	if directory == "" {
		return ""
	}

	if a.pushedBase == "" {
		cluster, err := a.askClusterName()
		if err != nil {
			return ""
		}
		a.pushedBase = "cluster-" + url.QueryEscape(cluster)
	}
	return PushedImages(filepath.Join(directory, pushedName, a.pushedBase))
}

func (a *App) askClusterName() (string, error) {
	s, err := a.Dial()
	if err != nil {
		return "", err
	}
	defer s.Close()

	if s.link != nil {
		return s.Cluster(), nil
	}

	var status api.Status
	err = s.Call(api.CodeStatus, []byte{0}, &status)
	return status.Cell.Cluster, err
}

// WithTag returns an image's name with its default tag, unless it has one.
func WithTag(name string) string {
	if strings.Contains(path.Base(name), ":") {
		return name
	}

	return name + ":latest"
}

// ShortImageName removes the default registry and namespace from an image's name.
func ShortImageName(name string) string {
	for _, prefix := range []string{"index.docker.io/", "docker.io/", "library/"} {
		name = strings.TrimPrefix(name, prefix)
	}
	return name
}

// file returns the same path for all spellings of a name.
func (p PushedImages) file(name string) Record[PushedImage] {
	return recordIn[PushedImage](p, WithTag(ShortImageName(name)))
}

// PulledImage returns the record of `colloid images pull`, after which a name means its registry's image until the next push.
func (a *App) PulledImage(name string) Record[operator.Image] {
	return recordIn[operator.Image](a.PushedImages(), "pulled "+WithTag(ShortImageName(name)))
}

// Find returns the record of a name, or nil.
func (p PushedImages) Find(name string) *PushedImage { return p.file(name).Load() }

// Save replaces the record of a name.
func (p PushedImages) Save(name string, record *PushedImage) error { return p.file(name).Save(record) }

// Forget removes the record of a name, if there is one.
func (p PushedImages) Forget(name string) { p.file(name).Forget() }
