// Package operator implements the protocol with which the CLI manages images directly through the local runnerd.
//
// A connection carries one Request, with a descriptor for OperationLoad, followed by replies up to one with Done set.
// Closing the connection cancels the request. Package ipc/packet provides the framing.
//
// Both sides check peer credentials. runnerd serves root, its own user and api.GroupWrite. The CLI accepts only a
// server running as root or as its own user, because the less trusted meshd owns the socket's directory.
package operator

import (
	"context"
	"errors"
	"fmt"
	"io"
	"os"
	"syscall"
	"time"

	"colloid.net/ipc/packet"
)

// SocketName is the socket's name in the run directory.
const SocketName = "runnerd.sock"

// Version is the protocol version. runnerd rejects any other.
const Version = 1

// Operations.
const (
	OperationPull    = "pull"    // Reference, which may have a digest; Progress, then Image
	OperationLoad    = "load"    // Progress, then Image for each one
	OperationList    = "list"    // Image for each one
	OperationRemove  = "remove"  // Reference is a name to untag, or a digest
	OperationPrune   = "prune"   // Image for each one that was removed
	OperationResolve = "resolve" // Resolved; Reference is an image or a module URL
	OperationCheck   = "check"   // Spec and Launch; Denial
)

// Request is one operation and its arguments.
type Request struct {
	Version   int    `json:"version"`
	Operation string `json:"operation"`
	Reference string `json:"reference,omitempty"`
	Spec      []byte `json:"spec,omitempty"`
	Launch    []byte `json:"launch,omitempty"` // see workload.Split
	// LoadedOnly makes OperationResolve consider only the images that were loaded on this host, and no registry.
	LoadedOnly bool `json:"loaded_only,omitempty"`
}

// Reply is one part of a response. A reply with Error set is the last.
type Reply struct {
	Done     bool      `json:"done,omitempty"`
	Error    string    `json:"error,omitempty"`
	Usage    bool      `json:"usage,omitempty"` // the request is invalid, so retrying will not help
	Progress *Progress `json:"progress,omitempty"`
	Image    *Image    `json:"image,omitempty"`
	Resolved *Resolved `json:"resolved,omitempty"`
	Denial   string    `json:"denial,omitempty"` // why host policy does not admit the spec
}

// Progress reports the progress of a pull or load.
type Progress struct {
	Text  string `json:"text"`
	Bytes int64  `json:"bytes"`
	Total int64  `json:"total,omitempty"` // 0 = not known
}

// Image describes a local image. It is also the `-o json` output, so its fields must remain stable.
type Image struct {
	Digest       string    `json:"digest"` // sha256:...
	References   []string  `json:"references"`
	Size         int64     `json:"size"` // bytes, unpacked
	Created      time.Time `json:"created,omitzero"`
	Architecture string    `json:"architecture"` // "wasm" for a module
	Loaded       bool      `json:"loaded"`       // loaded from a file rather than pulled
	Instances    int       `json:"instances"`    // number of instances using it
}

// Resolved is the result of resolving a tag.
type Resolved struct {
	Reference     string    `json:"reference"` // fully qualified
	Digest        string    `json:"digest"`    // sha256:...
	Architectures []string  `json:"architectures,omitempty"`
	Volumes       []string  `json:"volumes,omitempty"`
	Loaded        bool      `json:"loaded,omitempty"`
	LoadedAt      time.Time `json:"loaded_at,omitzero"`
}

// RefusedError is an error from runnerd. Its text is a complete message for the operator.
type RefusedError struct {
	Text  string
	Usage bool // as in Reply
}

func (e *RefusedError) Error() string { return e.Text }

// ErrAbsent means that no runnerd serves the socket.
var ErrAbsent = errors.New("runnerd is not listening on the socket")

// Do sends a request to runnerd and calls each for every reply except the final, empty one.
func Do(ctx context.Context, path string, request Request, file *os.File, each func(Reply)) error {
	conn, err := packet.Dial(path)
	switch {
	case errors.Is(err, syscall.ENOENT) || errors.Is(err, syscall.ECONNREFUSED):
		return fmt.Errorf("%s: %w", path, ErrAbsent)
	case errors.Is(err, os.ErrPermission):
		return fmt.Errorf("%w for %s: run as root or join group colloid-admin", os.ErrPermission, path)
	case err != nil:
		return fmt.Errorf("cannot connect to %s: %w", path, err)
	}
	defer conn.Close()
	peer, err := conn.Credentials()
	if err != nil {
		return err
	}
	if uid := peer.UID; uid != 0 && int(uid) != os.Geteuid() {
		return fmt.Errorf("refusing to use %s: it is served by user %d, not by root or you", path, uid)
	}
	defer context.AfterFunc(ctx, func() { conn.Close() })()
	request.Version = Version
	// Read even if the write fails: runnerd may have sent an error before closing.
	sendErr := conn.Send(request, file)
	for {
		var reply Reply
		surplus, err := conn.Receive(&reply)
		if surplus != nil {
			surplus.Close()
		}
		switch {
		case ctx.Err() != nil:
			return ctx.Err()
		case err != nil && sendErr != nil:
			return fmt.Errorf("send request to runnerd: %w", sendErr)
		case errors.Is(err, io.EOF):
			return errors.New("runnerd closed the connection unexpectedly: try again")
		case err != nil:
			return fmt.Errorf("read reply from runnerd: %w", err)
		case reply.Error != "":
			return &RefusedError{reply.Error, reply.Usage}
		case reply.Done:
			return nil
		}
		each(reply)
	}
}
