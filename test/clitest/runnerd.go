package clitest

import (
	"cmp"
	"crypto/sha256"
	"errors"
	"fmt"
	"io"
	"net"
	"os"
	"slices"
	"strings"
	"time"

	"colloid.net/internal/imagearchive"
	"colloid.net/ipc/api"
	"colloid.net/ipc/operator"
	"colloid.net/ipc/packet"
)

// Runnerd describes the images that the hosts of a cluster find.
type Runnerd struct {
	Generation    string   // changing it moves every tag
	Architectures []string // offered by every image
	Volumes       []string // declared by every image
	References    []string // the names of every stored image; nil echoes the request
	LacksDigests  bool     // the registry has no image that a request names by its digest
	// Registry, if set, is the registry's answer to every request. The host then offers the image that was pushed last.
	Registry *operator.RefusedError

	// Files has the hashes of the files in an image, by its digest (sha256:...) and their path.
	Files map[string]map[string]string

	Refuse string // if set, every request fails with this error
	Usage  bool   // the refusal is a usage error
	Some   bool   // one image precedes the refusal

	Asked  int    // the number of requests about images
	Loaded string // the content of the last file
	// Pulled has the references that were pulled, and Unanswered the workloads whose last pull has kept their image.
	Pulled, Unanswered []string
	Fetched            []string // the digests of the images whose files were asked for
	pushed             string   // the digest of the last image that was pushed
}

// Digest returns the digest to which a reference resolves.
func (r *Runnerd) Digest(reference string) [32]byte {
	return sha256.Sum256([]byte(r.Generation + reference))
}

func (r *Runnerd) resolve(q operator.Request) operator.Resolved {
	resolved := operator.Resolved{Reference: q.Reference, Architectures: r.Architectures, Volumes: r.Volumes}
	resolved.Digest = fmt.Sprintf("sha256:%x", r.Digest(q.Reference))
	resolved.Loaded = strings.HasPrefix(q.Reference, "localhost/") || slices.Contains(r.References, q.Reference)
	if q.LoadedOnly && r.pushed != "" {
		resolved.Digest = r.pushed
		resolved.Loaded = true
	}
	return resolved
}

func (r *Runnerd) notePull(key string, outcome api.PullOutcome) {
	r.Unanswered = slices.DeleteFunc(r.Unanswered, func(other string) bool { return other == key })
	if outcome == api.PullUnanswered {
		r.Unanswered = append(r.Unanswered, key)
	}
}

// image returns a stored image, whose digest is that of its first name.
func (r *Runnerd) image(names ...string) operator.Image {
	if r.References != nil {
		names = r.References
	}

	digest := fmt.Sprintf("sha256:%x", r.Digest(cmp.Or(names...)))
	return operator.Image{Digest: digest, References: names, Size: 3 << 20, Created: time.Unix(1700000000, 0).UTC(), Architecture: "amd64"}
}

// serveRunnerd answers one request on the local runnerd's socket.
func (c *Cluster) serveRunnerd(socket net.Conn) {
	conn, err := packet.Over(socket)
	if err != nil {
		return
	}
	defer conn.Close()

	var q operator.Request
	file, err := conn.Receive(&q)
	if err != nil {
		return
	}
	defer file.Close()

	send := func(r operator.Reply) { _ = conn.Send(r, nil) }
	if err := c.answerRunnerd(localHost, q, file, send); err != nil {
		c.Locked(func() { send(operator.Reply{Error: err.Error(), Usage: c.Runnerd.Usage, Cause: operator.CauseOf(err)}) })
		return
	}
	send(operator.Reply{Done: true})
}

func (c *Cluster) answerRunnerd(host string, q operator.Request, file *os.File, each func(operator.Reply)) (err error) {
	c.mutex.Lock()
	defer c.mutex.Unlock()

	switch q.Operation {
	case operator.OperationCheck, operator.OperationProbe:
		return nil
	case operator.OperationMissing:
		each(operator.Reply{Missing: q.Blobs})
		return nil
	}

	r := &c.Runnerd
	r.Asked++
	if r.Refuse != "" && !r.Some {
		return errors.New(r.Refuse)
	}

	switch q.Operation {
	case operator.OperationResolve:
		if r.LacksDigests && strings.Contains(q.Reference, "@") {
			return &operator.RefusedError{Text: "the registry has no such image", Cause: operator.CauseAbsent}
		}

		resolved := r.resolve(q)
		if r.Registry != nil && !q.LoadedOnly {
			if r.pushed == "" || strings.Contains(q.Reference, "@") {
				return r.Registry
			}
			resolved.Digest, resolved.Loaded, resolved.Failure, resolved.Cause = r.pushed, true, r.Registry.Text, r.Registry.Cause
		}

		resolved, err = reply(c, host, "resolve", resolved)
		each(operator.Reply{Resolved: &resolved})

	case operator.OperationFiles:
		_, digest, _ := strings.Cut(q.Reference, "@")
		r.Fetched = append(r.Fetched, digest)
		each(operator.Reply{Files: r.Files[digest]})

	case operator.OperationLoad:
		content, _ := io.ReadAll(file)
		r.Loaded = string(content)
		r.pushed = manifestIn(file)

		var image operator.Image
		image, err = reply(c, host, "load", r.image())
		each(operator.Reply{Image: &image})

	case operator.OperationPull, operator.OperationList, operator.OperationPrune:
		if q.Operation == operator.OperationPull {
			r.Pulled = append(r.Pulled, q.Reference)
		}

		image := r.image(cmp.Or(q.Reference, "example.org/web:1"))
		each(operator.Reply{Progress: &operator.Progress{Text: "pulling 34 %, layer 2 of 5\x1b[2J"}})
		each(operator.Reply{Image: &image})
	}

	if r.Refuse != "" {
		return errors.New(r.Refuse)
	}
	return err
}

// manifestIn returns the digest of the image in an OCI layout, or "".
func manifestIn(file *os.File) string {
	info, _ := file.Stat()
	var index struct{ Manifests []struct{ Digest string } }
	if files, err := imagearchive.Read(file, info.Size()); err == nil {
		_, _ = files.Document("index.json", &index)
	}

	if len(index.Manifests) == 0 {
		return ""
	}
	return index.Manifests[0].Digest
}
