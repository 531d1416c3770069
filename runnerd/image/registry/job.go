package registry

import (
	"fmt"
	"net/url"
	"regexp"
	"strings"
	"time"

	"github.com/google/go-containerregistry/pkg/name"

	"colloid.net/internal/workload"
	"colloid.net/ipc/operator"
	"colloid.net/runnerd/image/manifest"
)

// Version of Job, Message and Grant.
const Version = 1

// Kinds of a Job.
const (
	JobResolve = "resolve" // resolve Reference to a digest
	JobImage   = "image"   // an image by Digest, or else by Reference
	JobModule  = "module"  // the file behind an https or http URL, or the one layer of an oci:// artifact
)

// Job describes one download.
type Job struct {
	Version      int             `json:"version"`
	Kind         string          `json:"kind"`
	Reference    string          `json:"reference"`
	Digest       manifest.Digest `json:"digest,omitzero"`
	Architecture string          `json:"architecture,omitempty"`
	SizeMax      int64           `json:"size_max,omitempty"` // size limit for a module
	Hosts        []Host          `json:"hosts,omitempty"`
	Credentials  *Credentials    `json:"credentials,omitempty"` // registry credentials, or nil
	Timing       Timing          `json:"timing"`
	Peers        bool            `json:"peers,omitempty"`       // try other cells first
	DigestOnly   bool            `json:"digest_only,omitempty"` // JobResolve need not describe the image
}

// Host is the host policy for one registry or server.
type Host struct {
	Name    string `json:"name"` // HOST or HOST:PORT, as in references
	HTTP    bool   `json:"http,omitempty"`
	Private bool   `json:"private,omitempty"` // may have an address that is not public
	CA      []byte `json:"ca,omitempty"`      // PEM of certificates to trust instead of the system's
}

// Timing bounds a Job. Zero fields mean the defaults; tests shorten them.
type Timing struct {
	Whole time.Duration `json:"whole,omitempty"` // for each MiB, with all retries; default 1 hour
	Stall time.Duration `json:"stall,omitempty"` // idle timeout; default 30 s
	Retry time.Duration `json:"retry,omitempty"` // initial backoff; default 1 s
	// A peer may stall for PeerStall (10 s), and take PeerWhole (30 s) plus the blob's transfer time at peerRate.
	PeerStall time.Duration `json:"peer_stall,omitempty"`
	PeerWhole time.Duration `json:"peer_whole,omitempty"`
}

// Kinds of a Message.
const (
	MessageBlob     = "blob"     // wants a descriptor for Digest of Size bytes
	MessageLayers   = "layers"   // wants to know which of Layers are needed
	MessagePeer     = "peer"     // wants a blob from another cell: Digest of at most Size bytes, from Offset on
	MessageLied     = "lied"     // the last peer failed to deliver the blob; see Error
	MessageProgress = "progress" // Bytes of Total, Layer of LayerCount, From
	MessageDone     = "done"     // Digest, Architectures and Sources; the process exits
	MessageFailed   = "failed"   // Error; the process exits
)

// Message goes from the fetcher to runnerd.
type Message struct {
	Kind          string          `json:"kind"`
	Digest        manifest.Digest `json:"digest,omitzero"`
	Size          int64           `json:"size,omitempty"`
	Layers        []Layer         `json:"layers,omitempty"`
	Bytes         int64           `json:"bytes,omitempty"`
	Total         int64           `json:"total,omitempty"`
	Layer         int             `json:"layer,omitempty"`
	LayerCount    int             `json:"layer_count,omitempty"`
	Architectures []string        `json:"architectures,omitempty"`
	Volumes       []string        `json:"volumes,omitempty"`
	Offset        int64           `json:"offset,omitempty"`
	From          string          `json:"from,omitempty"` // registry or cell
	Sources       []string        `json:"sources,omitempty"`
	Error         string          `json:"error,omitempty"`
	Refused       bool            `json:"refused,omitempty"` // the error is permanent
	Cause         operator.Cause  `json:"cause,omitempty"`
	NoSpace       bool            `json:"no_space,omitempty"` // the error is a full disk
}

// Layer of an image.
type Layer struct {
	Digest manifest.Digest `json:"digest"`
	Diff   manifest.Digest `json:"diff"`
	Size   int64           `json:"size"`
}

// Grant is runnerd's reply to MessageBlob, MessagePeer or MessageLayers. For MessagePeer, the descriptor is a socket to
// read the blob from, and is absent if no cell has it.
type Grant struct {
	// Pushed means that the image was pushed, and that live cells have it although none has answered.
	Pushed bool `json:"pushed,omitempty"`
	// Unknown means that a cell to which the image may have been pushed has not answered.
	Unknown bool `json:"unknown,omitempty"`

	Offset  int64  `json:"offset,omitempty"` // bytes already downloaded
	Missing []bool `json:"missing,omitempty"`
	Cell    string `json:"cell,omitempty"`  // the sending cell
	Alone   bool   `json:"alone,omitempty"` // no cell is known to have the image: do not ask again
}

// Whole returns how long a job may take for one MiB.
func Whole(t Timing) time.Duration { t.complete(); return t.Whole }

func (t *Timing) complete() {
	for _, d := range []struct {
		value    *time.Duration
		standard time.Duration
	}{{&t.Whole, time.Hour}, {&t.Stall, 30 * time.Second}, {&t.Retry, time.Second}, {&t.PeerStall, 10 * time.Second},
		{&t.PeerWhole, 30 * time.Second}} {
		if *d.value <= 0 {
			*d.value = d.standard
		}
	}
}

// dockerName is the conventional name of the registry at dockerHost.
const (
	dockerName = "docker.io"
	dockerHost = "index.docker.io"
)

// hostName returns the canonical name used in policy and credentials.
func hostName(host string) string {
	host = strings.ToLower(host)
	// Without its port, a host of one word would read as the name of a user of Docker Hub.
	if bare := strings.TrimSuffix(host, ":443"); strings.ContainsAny(bare, ".:") || bare == "localhost" {
		host = bare
	}
	if host == dockerHost {
		return dockerName
	}

	return host
}

// Normalize fully qualifies a reference and drops any digest: "nginx" becomes "docker.io/library/nginx:latest".
func Normalize(reference string) (full, repository, host string, err error) {
	parsed, err := parseTag(reference)
	if err != nil {
		return "", "", "", err
	}
	host = hostName(parsed.RegistryStr())
	repository = host + "/" + parsed.RepositoryStr()
	return repository + ":" + parsed.TagStr(), repository, host, nil
}

// repositoryForm and workload.ValidRegistryHost are stricter than the library, which accepts "https:" and ".." as
// hosts.
var repositoryForm = regexp.MustCompile(`^[a-z0-9][a-z0-9._-]*(/[a-z0-9][a-z0-9._-]*)*$`)

// parseTag parses a reference, ignoring any digest.
func parseTag(reference string) (name.Tag, error) {
	reference, _, _ = strings.Cut(reference, "@")
	// The library recognizes Docker Hub, whose official images are in "library/", only in its usual spelling.
	if host, path, split := strings.Cut(reference, "/"); split && hostName(host) == dockerName {
		reference = dockerName + "/" + path
	}

	parsed, err := name.NewTag(reference, name.WeakValidation)
	if err != nil {
		return parsed, err
	}
	if !workload.ValidRegistryHost(parsed.RegistryStr()) || !repositoryForm.MatchString(parsed.RepositoryStr()) {
		return parsed, fmt.Errorf("invalid registry %.80q or repository %.80q", parsed.RegistryStr(),
			parsed.RepositoryStr())
	}

	return parsed, nil
}

// HostOf returns the host of a reference, or "" if the reference is invalid.
func HostOf(reference string) string {
	if !strings.HasPrefix(reference, "oci://") && strings.Contains(reference, "://") {
		target, err := url.Parse(reference)
		if err != nil {
			return ""
		}
		return hostName(target.Host)
	}

	_, _, host, err := Normalize(strings.TrimPrefix(reference, "oci://"))
	if err != nil {
		return ""
	}

	return host
}
