// Package archive brings data from outside into a volume of either kind: an operator's tar archive, the first content of a new
// volume, a copy of another volume, or a backup. It is the only way by which data passes from one kind to the other.
//
// All input is untrusted. The package unpacks it to a temporary tree or chunk store, and gives its directories the names of the
// receiving group's volumes. Stopping the workloads and replacing their data is left to the caller. Package snapshot encodes and
// decodes the formats.
package archive

import (
	"errors"
	"fmt"
	"io"

	"colloid.net/ipc/volumepb"
	"colloid.net/volumed/filereplica"
	"colloid.net/volumed/filesnapshot"
)

// SizeMax bounds the size in bytes that a client claims for an archive, so that no sum overflows.
const SizeMax = 1 << 50

// Receive unpacks the archive that follows an import request to the new directory tree. If some files lost
// attributes, note says so.
func Receive(conn *volumepb.Conn, tree string, reserve int64) (note string, err error) {
	archive := upload(conn)
	defer archive.Close()
	return unpack(archive, tree, reserve)
}

// upload returns the data that follows a request. The caller must close it.
func upload(conn *volumepb.Conn) io.ReadCloser {
	data, feed := io.Pipe()
	go func() {
		err := conn.ReceiveData(func(data []byte) error {
			_, err := feed.Write(data)
			return err
		})
		feed.CloseWithError(err)
	}()

	return data
}

// unpack is like Receive for any archive.
func unpack(archive io.Reader, tree string, reserve int64) (note string, err error) {
	var dropped droppedAttributes
	err = filesnapshot.Import(archive, tree, reserve, dropped.add)
	if err != nil {
		return "", err
	}

	_, err = io.Copy(io.Discard, archive) // the sender confirms that it read all of its input
	if err != nil {
		return dropped.note(), fmt.Errorf("read the end of the archive: %w", err)
	}
	return dropped.note(), nil
}

// droppedAttributes counts the files that lose an attribute on their way into a volume.
type droppedAttributes struct {
	count int
	last  string
}

func (d *droppedAttributes) add(path string) {
	d.count++
	d.last = path
}

func (d *droppedAttributes) note() string {
	if d.count == 0 {
		return ""
	}
	return fmt.Sprintf("the setuid or setgid bits, privileged attributes or ACLs of %d files, including %.200q", d.count, d.last)
}

// UnpackExport is like Receive for the archive that export writes.
func UnpackExport(tree string, r *filereplica.Replica, reserve int64, export func(io.Writer) error) (dropped string, err error) {
	archive, feed := io.Pipe()
	omitted := make(chan string, 1)
	go func() {
		defer close(omitted)

		err := export(io.MultiWriter(feed, progressWriter{r}))
		if omissions, ok := errors.AsType[*filesnapshot.Omissions](err); ok {
			omitted <- omissions.Error()
			err = nil
		}
		feed.CloseWithError(err)
	}()

	dropped, err = unpack(archive, tree, reserve)
	archive.Close()
	return joinNotes(<-omitted, dropped), err
}

// CountProgress returns a writer that adds the length of its input to a replica's progress.
func CountProgress(r *filereplica.Replica) io.Writer { return progressWriter{r} }

type progressWriter struct{ replica *filereplica.Replica }

func (w progressWriter) Write(p []byte) (int, error) {
	w.replica.Progress.Add(uint64(len(p)))
	return len(p), nil
}

// joinNotes combines what an export has omitted with what the import has dropped. Either may be empty.
func joinNotes(omitted, dropped string) string {
	if omitted == "" || dropped == "" {
		return omitted + dropped
	}
	return omitted + "; " + dropped
}
