package volumes

import (
	"archive/tar"
	"bufio"
	"bytes"
	"errors"
	"fmt"
	"io"
	"path"
	"slices"
	"strings"

	"colloid.net/cli/client"
	"colloid.net/cli/exit"
	"colloid.net/internal/workload"
)

// layoutPeekSize holds the first two headers of an archive, with their extended attributes.
const layoutPeekSize = 64 << 10

// importAnyLayout imports an archive that has either a directory for each volume, or the content of the only volume.
func (c *Client) importAnyLayout(input io.Reader, size, needed uint64) error {
	c.warnOfUnknownSize(size)

	archive := bufio.NewReaderSize(input, layoutPeekSize)
	start, _ := archive.Peek(layoutPeekSize) // the upload reports an error
	first, isDot := firstBelowDot(start)
	if !isDot {
		return c.importArchive(archive, size, needed)
	}

	names, _, err := c.mountedVolumes()
	switch {
	case err != nil:
		return err
	case len(names) == 0 || slices.Contains(names, first):
		return c.importArchive(archive, size, needed)
	case len(names) > 1:
		return exit.Errorf(exit.Usage, "the archive needs a top-level directory for each volume: %s", strings.Join(names, ", "))
	}

	c.app.Talk("importing the archive as the content of volume %s", names[0])
	reader, writer := io.Pipe()
	defer reader.Close()

	go func() { writer.CloseWithError(moveBelow(writer, archive, names[0])) }()
	return c.importArchive(reader, size, needed)
}

// dataIn returns the bytes of an archive, without the runs of zeros that an import leaves as holes.
func dataIn(archive io.Reader) (size uint64) {
	block, zeros := make([]byte, 64<<10), make([]byte, 64<<10)
	for {
		n, err := io.ReadFull(archive, block)
		if !bytes.Equal(block[:n], zeros[:n]) {
			size += uint64(n)
		}
		if err != nil { // the upload reports it
			return size
		}
	}
}

// warnOfUnknownSize tells the operator that a stream skips the check that precedes the stop of the workloads. Those of
// a snapshot volume run until the whole archive has been unpacked.
func (c *Client) warnOfUnknownSize(size uint64) {
	if size == 0 && c.isSynchronous() {
		c.app.Talk("warning: the size of a stream is unknown\n"+
			"  If it does not fit into volume %s, the workloads stay stopped until the old data is back; "+
			"name a file to have that checked first.", c.Name)
	}
}

// firstBelowDot returns the name of an archive's second entry. isDot is false unless it has one, and the first is ".".
func firstBelowDot(start []byte) (name string, isDot bool) {
	archive := tar.NewReader(bytes.NewReader(start))
	top, err := archive.Next()
	if err != nil || path.Clean(top.Name) != "." {
		return "", false
	}

	next, err := archive.Next()
	if err != nil {
		return "", false
	}

	return path.Clean(next.Name), true
}

// mountedVolumes returns the names of the replicated volumes that the group's workloads mount, and their project.
func (c *Client) mountedVolumes() (names []string, project string, err error) {
	for _, key := range c.Workloads {
		entries, err := c.session.Get(key)
		if err != nil {
			return nil, "", err
		}

		for _, value := range client.LiveValues(entries) {
			spec, err := workload.Decode(value.Value)
			if err != nil {
				return nil, "", exit.Wrap("decode "+entries.Key, err)
			}

			project = spec.Project
			for _, v := range spec.Volumes {
				if !slices.Contains(names, v.Name) {
					names = append(names, v.Name)
				}
			}
		}
	}

	return names, project, nil
}

// truncated follows an archive, because package tar accepts one without an end marker.
type truncated struct{}

func (truncated) Read([]byte) (int, error) { return 0, errors.New("the archive is truncated") }

// moveBelow copies an archive, and puts its entries into a directory.
func moveBelow(to io.Writer, from io.Reader, directory string) error {
	in := tar.NewReader(io.MultiReader(from, truncated{}))
	out := tar.NewWriter(to)
	for {
		header, err := in.Next()
		if err == io.EOF {
			_, _ = io.Copy(io.Discard, from) // tar fails if it cannot write its padding
			return out.Close()
		}
		if err != nil {
			return fmt.Errorf("read the archive: %w", err)
		}

		header.Format = tar.FormatPAX
		header.Name = path.Join(directory, header.Name)
		switch header.Typeflag {
		case tar.TypeLink:
			header.Linkname = path.Join(directory, header.Linkname)
		case tar.TypeGNUSparse: // the reader fills the holes
			header.Typeflag = tar.TypeReg
		}

		if err := out.WriteHeader(header); err != nil {
			return fmt.Errorf("send %q: %w", header.Name, err)
		}
		if _, err := io.Copy(out, in); err != nil {
			return fmt.Errorf("send %q: %w", header.Name, err)
		}
	}
}
