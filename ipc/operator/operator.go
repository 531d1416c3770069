// Package operator implements the protocol with which the CLI manages images directly through the local runnerd.
//
// A connection carries one Request, with a descriptor for OperationLoad, followed by replies up to one with Done set.
// Closing the connection cancels the request. Package ipc/packet provides the framing.
//
// Both sides check peer credentials. runnerd serves root, its own user and api.GroupWrite. The CLI accepts only a
// server running as root or as its own user, because the less trusted meshd owns the socket's directory.
package operator

import (
	"errors"
	"time"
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
	OperationMissing = "missing" // Blobs; Missing
	OperationFiles   = "files"   // Reference, with a digest, and Paths; Progress, then Files
	OperationCheck   = "check"   // Spec and Launch; Denial, Lacks and Paths
	OperationProbe   = "probe"   // fails unless a container could resolve the names of the cluster
)

// Request is one operation and its arguments.
type Request struct {
	Version   int    `json:"version"`
	Operation string `json:"operation"`
	Reference string `json:"reference,omitempty"`
	Spec      []byte `json:"spec,omitempty"`
	Launch    []byte `json:"launch,omitempty"` // see workload.Split
	// Blobs lists digests (sha256:...) for OperationMissing. An archive for OperationLoad may omit the blobs that are
	// not missing. For OperationResolve, a deploy key lists the digest that it expects of a name outside its prefixes.
	Blobs []string `json:"blobs,omitempty"`
	// LoadedOnly makes OperationResolve consider only the images that were loaded on this host, and no registry.
	LoadedOnly bool `json:"loaded_only,omitempty"`
	// DigestOnly makes OperationResolve leave out the architectures and volumes. It then needs only a HEAD request, which
	// registries do not count as a pull.
	DigestOnly bool `json:"digest_only,omitempty"`
	// Prefixes, if any, limits the names below localhost/ that OperationLoad may set. The relay sets it for a deploy key.
	Prefixes []string `json:"prefixes,omitempty"`
	// Paths lists directories of an image for OperationFiles.
	Paths []string `json:"paths,omitempty"`
}

// Reply is one part of a response. A reply with Error set is the last.
type Reply struct {
	Done     bool      `json:"done,omitempty"`
	Error    string    `json:"error,omitempty"`
	Usage    bool      `json:"usage,omitempty"` // the request is invalid, so retrying will not help
	Cause    Cause     `json:"cause,omitempty"` // of Error
	Progress *Progress `json:"progress,omitempty"`
	Image    *Image    `json:"image,omitempty"`
	Resolved *Resolved `json:"resolved,omitempty"`
	Missing  []string  `json:"missing,omitempty"` // the Blobs that no loaded image has
	Denial   string    `json:"denial,omitempty"`  // why host policy does not admit the spec
	Lacks    []string  `json:"lacks,omitempty"`   // the statements that host policy lacks for the spec

	// Files has a hash of the files below each of the request's Paths. It leaves out a path that has no regular file.
	Files map[string]string `json:"files,omitempty"`
	// Paths has the problems of the host paths that the spec mounts, by path.
	Paths map[string]PathProblem `json:"paths,omitempty"`
}

// Cause says why a registry has not supplied an image.
type Cause string

// The causes. Only CauseUnknown may end without a change to the host or the registry.
const (
	CauseUnknown     Cause = ""            // such as an outage
	CauseAbsent      Cause = "absent"      // the registry has answered that it lacks the image
	CauseLogin       Cause = "login"       // the host has no credentials that the registry accepts
	CauseRefused     Cause = "refused"     // by host policy or the registry, and the error has the remedy
	CausePrivate     Cause = "private"     // like CauseRefused, for an address that is not public
	CauseCertificate Cause = "certificate" // the host does not trust the registry's certificate
	CausePlainHTTP   Cause = "plain-http"  // the registry has no TLS
)

// CauseOf returns the cause in an error of runnerd.
func CauseOf(err error) Cause {
	if refused, ok := errors.AsType[*RefusedError](err); ok {
		return refused.Cause
	}
	return CauseUnknown
}

// PathProblem is something that the operator should know about a path of a host.
type PathProblem struct {
	Kind PathProblemKind `json:"kind"`
	Text string          `json:"text"`
}

// PathProblemKind decides which remedy the operator gets.
type PathProblemKind string

// The kinds of PathProblem.
const (
	PathNew       PathProblemKind = "new"       // it is missing, and this host has never mounted it
	PathSensitive PathProblemKind = "sensitive" // it is not granted, and no advice may ask for it
	PathRoot      PathProblemKind = "root"      // it has files of the host's root that the container cannot use
	PathUnusable  PathProblemKind = "unusable"
)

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
	Reference     string   `json:"reference"` // fully qualified
	Digest        string   `json:"digest"`    // sha256:...
	Architectures []string `json:"architectures,omitempty"`
	Volumes       []string `json:"volumes,omitempty"`
	Loaded        bool     `json:"loaded,omitempty"`
	// Failure and Cause say why the registry has not supplied the tag, if a loaded image has taken its place.
	Failure string `json:"failure,omitempty"`
	Cause   Cause  `json:"cause,omitempty"`
}

// RefusedError is an error from runnerd. Its text is a complete message for the operator.
type RefusedError struct {
	Text  string
	Usage bool  // as in Reply
	Cause Cause // likewise
}

func (e *RefusedError) Error() string { return e.Text }

// ErrAbsent means that no runnerd serves the socket.
var ErrAbsent = errors.New("runnerd is not listening on the socket")
