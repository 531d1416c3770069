package backup

import (
	"archive/tar"
	"bytes"
	"cmp"
	"context"
	"crypto/sha256"
	"encoding/hex"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"slices"
	"strconv"
	"strings"

	digest "github.com/opencontainers/go-digest"
	ocispec "github.com/opencontainers/image-spec/specs-go/v1"

	"colloid.net/internal/imagearchive"
	"colloid.net/internal/workload"
	"colloid.net/ipc/api"
	"colloid.net/ipc/attach"
)

// imagePrefix begins the name of the file that holds a pushed image. No volume has a dot in its name.
const imagePrefix = "image."

// saveImage saves a pushed image if any of the definitions uses it, and names its file in those. It tries each cell that
// has a copy, beginning with the local one, and returns only the errors of the destination.
func (j *job) saveImage(ctx context.Context, local string, image api.PushedImage, definitions []definition) error {
	var users []*definition
	for i, d := range definitions {
		if fmt.Sprintf("sha256:%x", d.spec.ImageDigest) == image.Digest {
			users = append(users, &definitions[i])
		}
	}
	if len(users) == 0 {
		return nil
	}

	if at := slices.Index(image.Cells, local); at > 0 {
		image.Cells[0], image.Cells[at] = local, image.Cells[0]
	}

	spec := withoutContestedName(users[0], definitions)
	file := fmt.Sprintf("%s%x", imagePrefix, spec.ImageDigest)
	if holder := j.earlierImage(file); holder != nil {
		if !slices.Contains(j.images, holder.ID) {
			j.images = append(j.images, holder.ID)
		}
		for _, d := range users {
			d.Image = file
		}
		return nil
	}

	failure := errors.New("no live host has a copy")
	for _, cell := range image.Cells {
		export := func(ctx context.Context, to io.Writer) error {
			open := func(blob imagearchive.Blob) (io.ReadCloser, error) { return j.source.openBlob(ctx, cell, blob.Digest) }
			return writeImage(to, spec, open)
		}

		_, failure = j.repository.save(ctx, j.Cluster, file, []string{tagBackup + j.ID}, export)
		if _, isSource := errors.AsType[sourceError](failure); isSource {
			continue
		}

		for _, d := range users {
			d.Image = file
		}
		return failure
	}

	for _, d := range users {
		d.Problem = fmt.Sprintf("its pushed image cannot be read: %v", failure)
		d.hold = nil
	}
	return nil
}

// withoutContestedName returns a workload's spec, without the name of its image if another project uses that name for another
// image. A spec can put any name before a digest, and a restore loads the image with an admin's rights. It would otherwise
// move the other project's tag. Restored workloads need only the digest.
func withoutContestedName(d *definition, all []definition) *workload.Spec {
	spec := *d.spec
	for _, other := range all {
		isRival := other.spec.ProjectName(other.Key) != spec.ProjectName(d.Key) && other.spec.ImageDigest != spec.ImageDigest
		if isRival && strings.TrimSuffix(other.spec.Image, ":latest") == strings.TrimSuffix(spec.Image, ":latest") {
			spec.Image = ""
		}
	}
	return &spec
}

// earlierImage returns the backup whose copy of an image this one can use, or nil.
func (j *job) earlierImage(file string) *entry {
	previous := j.catalog.newest(isAny)
	if j.Full || previous == nil {
		return nil
	}
	return j.catalog.withImage(previous, file)
}

// openBlob reads a blob from a cell. The content is not verified.
func (s source) openBlob(ctx context.Context, cell string, digest [32]byte) (io.ReadCloser, error) {
	id, _ := strconv.ParseUint(cell, 16, 64) // meshd formatted it
	stream, err := s.dialer.OpenStream(api.StreamOpen{Kind: api.StreamBlob, Cell: id, Name: "blob"})
	if err != nil {
		return nil, fmt.Errorf("connect to %s: %w", cell, err)
	}
	context.AfterFunc(ctx, func() { stream.Close() })

	request, _ := (&attach.Request{Blob: hex.EncodeToString(digest[:])}).Encode()
	_, _ = stream.Write(attach.Append(nil, attach.KindRequest, request)) // reading reports the cause of a failure

	// The blob follows the answer without framing, so nothing may be read ahead.
	var answer bytes.Buffer
	for {
		kind, payload, size, err := attach.Decode(answer.Bytes())
		switch {
		case err != nil:
		case size == 0:
			_, err = io.CopyN(&answer, stream, 1)
		case kind == attach.KindAccepted:
			return stream, nil
		default:
			err = fmt.Errorf("%.200q", payload)
		}

		if err != nil {
			stream.Close()
			return nil, fmt.Errorf("%s: %w", cell, err)
		}
	}
}

type blobOpener = func(imagearchive.Blob) (io.ReadCloser, error)

// writeImage writes a file for "colloid images load": a module or an executable itself, or else an OCI layout. The same
// image always gives the same bytes, so restic stores it once.
func writeImage(to io.Writer, spec *workload.Spec, open blobOpener) error {
	blobs, err := imagearchive.Walk(spec.ImageDigest, open)
	if err != nil {
		return fmt.Errorf("list the image's layers: %w", err)
	}
	if len(blobs) == 1 {
		return copyBlob(to, blobs[0], open)
	}

	var manifest bytes.Buffer
	if err := copyBlob(&manifest, imagearchive.Blob{Digest: spec.ImageDigest, Size: manifestSizeMax}, open); err != nil {
		return err
	}
	blobs[0].Size = int64(manifest.Len())

	var described struct{ MediaType string }
	_ = json.Unmarshal(manifest.Bytes(), &described) // Walk has parsed it
	descriptor := ocispec.Descriptor{MediaType: described.MediaType, Digest: digest.FromBytes(manifest.Bytes()), Size: blobs[0].Size}

	archive := tar.NewWriter(to)
	if err := imagearchive.BeginLayout(archive, spec.Image, descriptor); err != nil {
		return fmt.Errorf("write the image's index: %w", err)
	}

	for _, blob := range blobs {
		name := fmt.Sprintf("blobs/sha256/%x", blob.Digest)
		if err := archive.WriteHeader(&tar.Header{Name: name, Size: blob.Size, Mode: 0o644}); err != nil {
			return fmt.Errorf("write the header of %s: %w", name, err)
		}
		if err := copyBlob(archive, blob, open); err != nil {
			return err
		}
	}

	if err := archive.Close(); err != nil {
		return fmt.Errorf("finish the image's archive: %w", err)
	}
	return nil
}

// Limits of the blobs whose size no manifest declares.
const (
	manifestSizeMax = 4 << 20
	programSizeMax  = 1 << 30
)

// copyBlob copies and verifies a blob of at most blob.Size bytes.
func copyBlob(to io.Writer, blob imagearchive.Blob, open blobOpener) error {
	content, err := open(blob)
	if err != nil {
		return err
	}
	defer content.Close()

	hash := sha256.New()
	if _, err := io.Copy(io.MultiWriter(to, hash), io.LimitReader(content, cmp.Or(blob.Size, programSizeMax))); err != nil {
		return fmt.Errorf("copy blob %x: %w", blob.Digest, err)
	}
	if [32]byte(hash.Sum(nil)) != blob.Digest {
		return fmt.Errorf("blob sha256:%x does not match its digest", blob.Digest)
	}

	return nil
}
