package sandbox

import (
	"errors"
	"io"
	"os"
	"slices"
	"strconv"

	"golang.org/x/sys/unix"

	"colloid.net/runnerd/record"
)

// An edit replaces the workload's files in a running container. The monitor writes them, because it outlasts runnerd, has no
// privileges on the host, and counts against the container's memory. Its request has two descriptors: the list of the files, and
// their contents.

// editFields is the number of values with which the list describes one file.
const editFields = 4

// Edit gives the container in directory other files in place of those with File.Owned. It waits for as long as the monitor lives.
func Edit(directory string, files []File) error {
	list := record.Record{}
	var contents [][]byte
	for _, f := range files {
		list["file"] = append(list["file"], f.Path, strconv.Itoa(int(f.Mode)), strconv.Itoa(len(f.Content)), f.Owner)
		contents = append(contents, f.Content)
	}

	listFile, err := inMemory(list.Encode())
	if err != nil {
		return err
	}
	defer listFile.Close()

	contentFile, err := inMemory(contents...)
	if err != nil {
		return err
	}
	defer contentFile.Close()

	conn, err := dial(directory)
	if err != nil {
		return err
	}
	defer conn.Close()

	rights := unix.UnixRights(int(listFile.Fd()), int(contentFile.Fd()))
	if _, _, err := conn.WriteMsgUnix(record.Record{"edit": {"true"}}.Encode(), rights, nil); err != nil {
		return err
	}
	return readAnswer(conn)
}

// edit serves the request of Edit, and closes its descriptors.
func (p *monitor) edit(list, contents *os.File) error {
	defer list.Close()
	defer contents.Close()

	fields, err := record.Read(io.NewSectionReader(list, 0, record.SizeMax))
	if err != nil {
		return err
	}

	mapped, unmap, err := mapContents(contents)
	if err != nil {
		return err
	}
	defer unmap()

	files, err := parseEdit(fields["file"], mapped)
	if err != nil {
		return err
	}

	p.editing.Lock()
	defer p.editing.Unlock()
	store := fileStore{directory: int(p.store.Fd()), open: openInside}
	return store.update(p.config, files)
}

var errEdit = errors.New("malformed list of files")

// parseEdit returns the files that a list describes. They alias contents.
func parseEdit(list []string, contents []byte) (files []File, err error) {
	if len(list)%editFields != 0 || len(list) > editFields*FilesMax || len(contents) > FileSizeMax {
		return nil, errEdit
	}

	for fields := range slices.Chunk(list, editFields) {
		mode, modeErr := strconv.ParseUint(fields[1], 10, 16)
		size, sizeErr := strconv.ParseUint(fields[2], 10, 31)
		kind := mode &^ 0o777
		isKnown := kind == 0 || kind == unix.S_IFDIR || kind == unix.S_IFLNK
		if errors.Join(modeErr, sizeErr) != nil || !isKnown || int(size) > len(contents) {
			return nil, errEdit
		}
		if err := checkTarget(fields[0]); err != nil {
			return nil, err
		}

		// The order rules out that one path is both a link and the directory of other files.
		if len(files) > 0 && fields[0] <= files[len(files)-1].Path {
			return nil, errEdit
		}

		files = append(files, File{Path: fields[0], Mode: uint32(mode), Content: contents[:size], ReadOnly: true, Owned: true, Owner: fields[3]})
		contents = contents[size:]
	}

	return files, nil
}
