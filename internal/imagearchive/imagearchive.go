// Package imagearchive finds the files of a `docker save` archive or an OCI layout tarball, and reads them in place.
//
// An archive is untrusted. The names of its entries are map keys, and are never used as paths on the host.
package imagearchive

import (
	"archive/tar"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"path"
)

// Limits of an archive.
const (
	EntriesMax  = 65536
	documentMax = 4 << 20 // bytes
	linksMax    = 8       // in a chain
)

// Index locates the files of an archive. It is safe for concurrent use.
type Index struct {
	files map[string]io.SectionReader // by clean name with a leading slash
	links map[string]string
}

// Read reads the headers of an uncompressed archive.
func Read(archive io.ReaderAt, size int64) (*Index, error) {
	reader := io.NewSectionReader(archive, 0, size)
	var magic [2]byte
	if _, err := reader.ReadAt(magic[:], 0); err == nil && magic == [2]byte{0x1f, 0x8b} {
		return nil, errors.New("the archive is compressed: unpack it with gunzip first")
	}

	x := &Index{files: map[string]io.SectionReader{}, links: map[string]string{}}
	entries := tar.NewReader(reader)
	for range EntriesMax + 1 {
		header, err := entries.Next()
		if errors.Is(err, io.EOF) {
			return x, nil
		}
		if err != nil {
			return nil, fmt.Errorf("the archive is not a valid tar: %w", err)
		}

		name := path.Clean("/" + header.Name)
		switch header.Typeflag {
		case tar.TypeReg:
			offset, _ := reader.Seek(0, io.SeekCurrent) // the start of the content; never fails
			if header.Size > size-offset {
				return nil, fmt.Errorf("entry %.200q is truncated", header.Name)
			}
			x.files[name] = *io.NewSectionReader(archive, offset, header.Size)
		case tar.TypeSymlink, tar.TypeLink: // docker save writes a layer once and links to it
			target := header.Linkname
			if header.Typeflag == tar.TypeSymlink && !path.IsAbs(target) {
				target = path.Join(path.Dir(name), target)
			}
			x.links[name] = path.Clean("/" + target)
		}
	}

	return nil, fmt.Errorf("the archive has more than %d entries", EntriesMax)
}

// Open returns a new reader of a file. It follows links within the archive.
func (x *Index) Open(name string) (*io.SectionReader, error) {
	key := path.Clean("/" + name)
	for range linksMax {
		if file, ok := x.files[key]; ok {
			return &file, nil
		}
		key = x.links[key]
	}

	return nil, fmt.Errorf("the archive has no %.200q", name)
}

// Has reports whether Open would succeed.
func (x *Index) Has(name string) bool {
	_, err := x.Open(name)
	return err == nil
}

// Document returns a file of at most 4 MiB. Unless value is nil, it also decodes the file into it as JSON.
func (x *Index) Document(name string, value any) ([]byte, error) {
	file, err := x.Open(name)
	if err != nil {
		return nil, err
	}
	if file.Size() > documentMax {
		return nil, fmt.Errorf("archive entry %.200q has %d bytes, expected at most %d", name, file.Size(), documentMax)
	}

	text, err := io.ReadAll(file)
	if err == nil && value != nil {
		err = json.Unmarshal(text, value)
	}
	if err != nil {
		return nil, fmt.Errorf("archive entry %.200q: %w", name, err)
	}

	return text, nil
}

// DockerImage is one image of a `docker save` archive.
type DockerImage struct {
	RepoTags []string
	Config   string   // the name of a file
	Layers   []string // names of files, lowest first
}

// DockerImages returns the images that manifest.json lists.
func (x *Index) DockerImages() (images []DockerImage, err error) {
	_, err = x.Document("manifest.json", &images)
	return images, err
}
