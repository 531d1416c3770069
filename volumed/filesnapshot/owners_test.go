package filesnapshot

import (
	"archive/tar"
	"bytes"
	"encoding/binary"
	"os"
	"testing"

	"golang.org/x/sys/unix"

	"colloid.net/internal/testenv"
	"colloid.net/ipc/fence"
	"colloid.net/ipc/volumepb"
)

// aclFor returns an ACL that lets a user read.
func aclFor(user uint32) []byte {
	const version, read, noID = 2, 4 << 16, 1<<32 - 1
	words := []uint32{version, read | 0x01, noID, read | 0x02, user, read | 0x04, noID, read | 0x10, noID, 0x20, noID}
	acl, _ := binary.Append(nil, binary.LittleEndian, words)
	return acl
}

func TestImportedFilesBelongToTheVolumeRange(t *testing.T) {
	testenv.Needs(t, testenv.Containers)
	root := t.TempDir()

	var input bytes.Buffer
	archive := tar.NewWriter(&input)
	acl := map[string]string{volumepb.XattrKey(fence.AccessACL): string(aclFor(72))}
	must(t, archive.WriteHeader(&tar.Header{Name: "data/unlisted/file", Mode: 0o440, Uid: 70, Gid: fence.IDCount + 71, PAXRecords: acl}))
	must(t, archive.WriteHeader(&tar.Header{Name: "data/shared/", Typeflag: tar.TypeDir, Mode: 0o2775, Gid: 33}), archive.Close())
	must(t, Import(&input, root, 0, func(string) {}))

	for path, want := range map[string][2]uint32{"data": {}, "data/unlisted": {}, "data/unlisted/file": {70, 71}, "data/shared": {0, 33}} {
		var stat unix.Stat_t
		must(t, unix.Lstat(root+"/"+path, &stat))
		if stat.Uid != fence.FirstVolumeID+want[0] || stat.Gid != fence.FirstVolumeID+want[1] {
			t.Errorf("%s belongs to %#x:%#x, want %v in the volume range", path, stat.Uid, stat.Gid, want)
		}
	}

	file, err := os.Open(root + "/data/unlisted/file")
	must(t, err)
	defer file.Close()

	onDisk := aclFor(0)
	_, err = unix.Fgetxattr(fd(file), fence.AccessACL, onDisk)
	must(t, err)
	stored, err := readXattrs(file, make([]byte, 1024))
	must(t, err)
	if !bytes.Equal(onDisk, aclFor(fence.FirstVolumeID+72)) || !bytes.Equal(stored[0].Value, aclFor(72)) {
		t.Errorf("the ACL is %x on disk, and %x in a snapshot", onDisk, stored[0].Value)
	}
}
