package e2e

import (
	"bytes"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"strings"
	"sync/atomic"
	"testing"

	"golang.org/x/sys/unix"

	"colloid.net/internal/testenv"
	"colloid.net/test/cluster"
)

// Secrets and files reach a remote container, even after its daemons restart, and never appear on disk or on the wire.
// Changing one triggers an update.
// Covers: F83.
func TestSecretsReachContainersAndNothingElse(t *testing.T) {
	testenv.Gate(t)
	testenv.Guards(t, testenv.Security)
	t.Parallel()
	c := startContainers(t, nil)
	c.push("web:1", "one", nil)
	secrets := []string{"s3cret-variable-of-the-test", "c0ntent-of-the-file-of-the-test"}
	wire := c.capture(secrets)

	apply := func(variable string) {
		t.Helper()
		// The server must not write them to disk either.
		c.run(c.Cells[0], 0, "apply", "-f", c.webFile(c.in("web:1"), 3, "env PLAIN visible", "secret PASSWORD from literal "+variable,
			"file /etc/app/key from literal "+secrets[1]+" mode=0440",
			`args sh -c "(echo $PLAIN $PASSWORD; cat /etc/app/key) > /dev/shm/index.html; `+
				`exec httpd -f -p 8080 -h /dev/shm"`))
	}

	apply(secrets[0])
	c.serve(3, "visible "+secrets[0]+"\n"+secrets[1])
	if out := c.run(c.Cells[1], 0, "get", "web"); strings.Contains(out, secrets[0]) || !strings.Contains(out, "PASSWORD") {
		t.Errorf("get prints %s", out)
	}

	for _, cell := range c.Cells {
		endProgram(t, cell, "runnerd", unix.SIGKILL)
		endProgram(t, cell, "meshd", unix.SIGKILL)
	}

	c.serve(3, "visible "+secrets[0]+"\n"+secrets[1])
	secrets = append(secrets, "an0ther-variable-of-the-test")
	apply(secrets[2])
	c.serve(3, "visible "+secrets[2]+"\n"+secrets[1])

	for _, secret := range secrets {
		if places := c.find(secret); len(places) > 0 {
			t.Errorf("found %q in %v", secret, places)
		}
	}

	if datagrams := wire(); datagrams < 100 {
		t.Errorf("captured %d frames", datagrams)
	}
}

// find looks for a text in every file below the cluster's directory, mounted or not, and in every command line.
func (c *containers) find(text string) (places []string) {
	c.t.Helper()
	err := filepath.WalkDir(c.Directory, func(path string, entry fs.DirEntry, err error) error {
		if err != nil || !entry.Type().IsRegular() {
			return nil // the file was deleted during the walk
		}
		content, err := os.ReadFile(path)
		if err == nil && bytes.Contains(content, []byte(text)) {
			places = append(places, path)
		}
		return nil
	})
	if err != nil {
		c.t.Fatal(err)
	}

	lines, err := filepath.Glob("/proc/[0-9]*/cmdline")
	if err != nil {
		c.t.Fatal(err)
	}

	for _, path := range lines {
		line, err := os.ReadFile(path)
		if err == nil && bytes.Contains(line, []byte(text)) {
			places = append(places, path)
		}
	}

	return places
}

// capture scans all frames on the switch for texts. The returned function stops it, fails the test on a match and
// returns the frame count.
func (c *containers) capture(texts []string) func() int {
	c.t.Helper()
	socket := -1
	err := cluster.InNamespace(filepath.Join(c.Directory, "network", "switch"), func() (err error) {
		const all = unix.ETH_P_ALL>>8 | unix.ETH_P_ALL&0xff<<8 // network byte order
		socket, err = unix.Socket(unix.AF_PACKET, unix.SOCK_RAW|unix.SOCK_CLOEXEC, all)
		return err
	})
	if err == nil {
		err = unix.SetsockoptTimeval(socket, unix.SOL_SOCKET, unix.SO_RCVTIMEO, &unix.Timeval{Usec: 100_000})
	}

	if err != nil {
		c.t.Fatal(err)
	}

	var frames atomic.Int64
	quit, over := make(chan struct{}), make(chan error, 1)
	go func() {
		frame := make([]byte, 1<<16)
		for {
			select {
			case <-quit:
				over <- nil
				return
			default:
			}

			n, _, err := unix.Recvfrom(socket, frame, 0)
			if err != nil {
				continue
			}

			frames.Add(1)
			for _, text := range texts {
				if bytes.Contains(frame[:n], []byte(text)) {
					over <- fmt.Errorf("%q was sent between cells in plaintext", text)
					return
				}
			}
		}
	}()

	return func() int {
		close(quit)
		if err := <-over; err != nil {
			c.t.Error(err)
		}
		unix.Close(socket)
		return int(frames.Load())
	}
}
