package fence

import "encoding/binary"

// Containers and their files use aligned ranges of IDCount user and group IDs. The ranges lie above those of systemd-nspawn
// and of a typical /etc/subuid, and below 2^31, because some software mishandles larger IDs.
const (
	IDCount = 65536
	// FirstInstanceID begins the ranges that runnerd assigns to instances. They end at FirstUnfinishedID.
	FirstInstanceID = 0x70000000
	// FirstUnfinishedID begins the range that owns a directory while runnerd changes the owners of the files in it.
	FirstUnfinishedID = 0x7ffe0000
	// FirstVolumeID begins the range that owns the files of volumes on every host. No process has these IDs: containers see
	// the files through ID-mapped mounts.
	FirstVolumeID = 0x7fff0000
)

// InnerID converts the owner of a file on disk to the ID that a container sees. Snapshots and archives store that ID.
func InnerID(id uint32) uint32 {
	if id >= FirstInstanceID {
		return id % IDCount
	}
	return id
}

// VolumeID is the inverse of InnerID for a file in a volume. An ID that only a host process can have stays as it is.
func VolumeID(id uint32) uint32 {
	if id < IDCount {
		return FirstVolumeID + id
	}
	return id
}

// The extended attributes that hold a file's ACLs.
const (
	AccessACL  = "system.posix_acl_access"
	DefaultACL = "system.posix_acl_default"
)

// MapACL converts the IDs of the named users and groups of an ACL in place. The format is in linux/posix_acl_xattr.h.
func MapACL(acl []byte, convert func(id uint32) uint32) {
	const headerSize, entrySize, tagUser, tagGroup = 4, 8, 2, 8

	for at := headerSize; at+entrySize <= len(acl); at += entrySize {
		if tag := binary.LittleEndian.Uint16(acl[at:]); tag == tagUser || tag == tagGroup {
			id := acl[at+4:]
			binary.LittleEndian.PutUint32(id, convert(binary.LittleEndian.Uint32(id)))
		}
	}
}
