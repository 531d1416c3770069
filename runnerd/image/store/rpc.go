package store

import (
	"time"

	"colloid.net/runnerd/image/manifest"
)

// Version of the requests and replies. Both sides are one binary, but an old runnerd may start the
// binary that replaced it.
const Version = 1

// RequestsMax bounds the requests that the process works on at a time; more wait in the socket.
const RequestsMax = 32

// Operations of a Request.
const (
	OperationFind    = "find"    // replies with the Image and Config of Digest
	OperationMissing = "missing" // replies with Missing, for the layers in Diffs
	OperationImport  = "import"  // imports from blobs/; replies with Image and Config
	OperationLoad    = "load"    // loads the archive whose descriptor is attached; replies with Loaded
	OperationMount   = "mount"   // replies with Path
	OperationUnmount = "unmount"
	OperationList    = "list"   // sends one reply per Image
	OperationRemove  = "remove" // untags Names, and deletes Digest if no name remains or none is given
)

// Request is one operation. Every reply echoes its ID.
type Request struct {
	Version      int             `json:"version"`
	ID           uint64          `json:"id"`
	Operation    string          `json:"operation"`
	Reference    string          `json:"reference,omitempty"`
	Digest       manifest.Digest `json:"digest,omitzero"`
	Architecture string          `json:"architecture,omitempty"`

	Prefetch bool `json:"prefetch,omitempty"` // the import is a prefetch

	Diffs []manifest.Digest `json:"diffs,omitempty"` // diff IDs of all layers, lowest first

	Names    []string `json:"names,omitempty"`    // image names to remove
	Prefixes []string `json:"prefixes,omitempty"` // see Store.Load

	Name    string  `json:"name,omitempty"` // name of a root file system
	IDs     IDRange `json:"ids,omitzero"`
	DiskMiB uint32  `json:"disk_mib,omitempty"`
	Kept    string  `json:"kept,omitempty"` // a directory for the writable layer, which outlives the mount
}

// IDRange maps a container's UIDs and GIDs to host IDs. A zero Count means no mapping.
type IDRange struct {
	Base  uint32 `json:"base"`
	Count uint32 `json:"count"`
}

// Image is one image in the store.
type Image struct {
	References   []string        `json:"references,omitempty"`
	Digest       manifest.Digest `json:"digest"`
	Size         int64           `json:"size"` // unpacked, shared layers counted in each image
	Created      time.Time       `json:"created"`
	Architecture string          `json:"architecture"`
	Layers       int             `json:"layers"`
	Loaded       bool            `json:"loaded,omitempty"`   // loaded from a file rather than pulled
	LoadedAt     time.Time       `json:"loaded_at,omitzero"` // of the latest load
	Replaced     bool            `json:"replaced,omitempty"` // later loads have taken all its names
	StoredAt     time.Time       `json:"stored_at,omitzero"` // when its record was last written; set only in a list
	Users        int             `json:"users,omitempty"`    // mounted roots that use it
}

// Reply is a response to a Request; the last one has Done set. If Error is set, the result fields are invalid.
type Reply struct {
	ID        uint64           `json:"id"`
	Done      bool             `json:"done,omitempty"`
	Error     string           `json:"error,omitempty"`
	Absent    bool             `json:"absent,omitempty"`   // with Error: there is no such image
	Refused   bool             `json:"refused,omitempty"`  // with Error: permanent
	Preempted bool             `json:"gave_way,omitempty"` // with Error: the prefetch was preempted
	NoSpace   bool             `json:"no_space,omitempty"` // with Error: see IsNoSpace
	Image     *Image           `json:"image,omitempty"`
	Config    *manifest.Config `json:"config,omitempty"`
	Missing   []bool           `json:"missing,omitempty"`
	Path      string           `json:"path,omitempty"`
	Layer     int              `json:"layer,omitempty"` // progress of an import
	Layers    int              `json:"layers,omitempty"`
	Bytes     int64            `json:"bytes,omitempty"`
}
