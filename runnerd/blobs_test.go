package runnerd_test

import (
	"bytes"
	"crypto/sha256"
	"io"
	"path/filepath"
	"strings"
	"testing"

	v1 "github.com/google/go-containerregistry/pkg/v1"
	"golang.org/x/sys/unix"

	"colloid.net/internal/testenv"
	"colloid.net/ipc/runnerpb"
	"colloid.net/runnerd"
)

// A pull tries peers first. Pulled blobs are served read-only while policy allows, and each decision is audited.
// Covers: F76.
func TestRunnerdRequestsAndServesBlobs(t *testing.T) {
	testenv.Full(t)
	c := newContainers(t, "allow_unlimited true")
	client := c.connect()
	spec := c.spec(v1.Config{Cmd: []string{"sleep", "1000"}})
	id := client.Start("spread.web", 0, spec)
	client.Await(id, ready)
	var asked []*runnerpb.BlobRequest
	client.Until("nothing", func() bool { asked = client.BlobRequest; return true })
	if len(asked) != 1 || !bytes.Equal(asked[0].Image, spec.ImageDigest[:]) ||
		!bytes.Equal(asked[0].Digest, spec.ImageDigest[:]) || asked[0].Offset != 0 {
		t.Errorf("asked for %v, want the manifest once: there is no other cell", asked)
	}

	blob := func(digest []byte, offset uint64) ([]byte, error) {
		file, err := client.Attach(runnerd.InstanceID{}, &runnerpb.Attach{What: &runnerpb.Attach_Blob{
			Blob: &runnerpb.Blob{Digest: digest, Offset: offset},
		}})
		if err != nil {
			return nil, err
		}
		defer file.Close()

		if flags, err := unix.FcntlInt(file.Fd(), unix.F_GETFL, 0); err != nil || flags&unix.O_ACCMODE != unix.O_RDONLY {
			t.Errorf("the file has flags %#x, %v", flags, err)
		}

		return io.ReadAll(file)
	}

	text, err := blob(spec.ImageDigest[:], 0)
	if err != nil || sha256.Sum256(text) != spec.ImageDigest {
		t.Fatalf("%q, %v", text, err)
	}
	if rest, err := blob(spec.ImageDigest[:], 10); err != nil || !bytes.Equal(rest, text[10:]) {
		t.Errorf("%q, %v", rest, err)
	}

	for name, attempt := range map[string]func() ([]byte, error){
		"another digest": func() ([]byte, error) { return blob(make([]byte, 32), 0) },
		"behind the end": func() ([]byte, error) { return blob(spec.ImageDigest[:], 1<<40) },
		"not shared any more": func() ([]byte, error) {
			c.replacePolicy(strings.Join([]string{"registry " + c.registry.Host + " { http true; private true }", "pod_network none",
				"allow_unlimited true", "share_images none", ""}, "\n"))
			client.Send(&runnerpb.Command{Body: &runnerpb.Command_List{List: &runnerpb.List{}}}) // reloads the policy
			return blob(spec.ImageDigest[:], 0)
		},
	} {
		if _, err := attempt(); err == nil || !strings.Contains(err.Error(), "does not share it") {
			t.Errorf("%s: %v", name, err)
		}
	}

	for _, want := range []string{"serve blob sha256:", ": allowed", "denied: this host does not have the blob"} {
		awaitText(t, filepath.Join(c.directory, "audit.log"), want)
	}

	if _, err := client.Attach(runnerd.InstanceID{}, &runnerpb.Attach{What: &runnerpb.Attach_BlobSink{
		BlobSink: &runnerpb.BlobSink{Request: 77, Cell: 5},
	}}); err == nil || !strings.Contains(err.Error(), "no pending request") {
		t.Errorf("unrequested sink: %v", err)
	}

	client.Send(&runnerpb.Command{Body: &runnerpb.Command_NoBlob{NoBlob: &runnerpb.NoBlob{Request: 77}}}) // ignored
	client.Stop(id, 0)
	client.AwaitGone(id)
}
