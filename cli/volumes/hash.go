package volumes

import (
	"archive/tar"
	"cmp"
	"context"
	"crypto/sha256"
	"errors"
	"fmt"
	"io"

	"colloid.net/cli/client"
)

// HashFiles returns a hash of the present files of one volume of a group, which may be stopped. It reads all of them, because a
// program can change a file and keep its size and its time.
func HashFiles(ctx context.Context, s *client.Session, group, volume string) (string, error) {
	c := &Client{ctx: ctx, app: s.App, session: s, timeout: client.DefaultTimeout}
	if err := c.find(group); err != nil {
		return "", err
	}

	archive, exported := io.Pipe()
	var hash string
	var failure error
	done := make(chan struct{})
	go func() {
		defer close(done)
		hash, failure = hashArchive(archive)
		archive.CloseWithError(failure)
	}()

	err := c.export(Source{}, false, []string{volume}, exported)
	exported.CloseWithError(err)
	<-done
	return hash, cmp.Or(err, c.omitted, failure)
}

// hashArchive leaves out the times, so that a service which has only started and stopped again does not count as a change.
func hashArchive(archive io.Reader) (string, error) {
	sum := sha256.New()
	for entries := tar.NewReader(archive); ; {
		h, err := entries.Next()
		if errors.Is(err, io.EOF) {
			break
		}
		if err != nil {
			return "", err
		}

		for _, name := range []string{"mtime", "atime", "ctime"} {
			delete(h.PAXRecords, name)
		}
		fmt.Fprintf(sum, "%q %c %o %d %d %q %d %q\n", h.Name, h.Typeflag, h.Mode, h.Uid, h.Gid, h.Linkname, h.Size, h.PAXRecords)
		if _, err := io.Copy(sum, entries); err != nil {
			return "", err
		}
	}

	_, err := io.Copy(io.Discard, archive) // the padding
	return fmt.Sprintf("%x", sum.Sum(nil)), err
}
