package e2e

import (
	"crypto/md5"
	"crypto/rand"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	"colloid.net/internal/testenv"
)

func TestLargeSpecsAndFilesReachEveryCell(t *testing.T) {
	testenv.Full(t)
	t.Parallel()
	c := startContainers(t, nil)
	c.push("web:1", "one", nil)
	content, path := make([]byte, 1<<20), filepath.Join(t.TempDir(), "large")
	rand.Read(content)
	if err := os.WriteFile(path, content, 0o644); err != nil {
		t.Fatal(err)
	}

	variable := strings.Repeat("v", 60000)
	c.run(c.Cells[0], 0, "apply", allowTemporary, "-f", c.webFile(c.in("web:1"), 3, "env LARGE "+variable, "stop_grace 1s",
		"file /a from file "+path, "file /b from file "+path,
		`args sh -c "(echo $LARGE | cat - /a /b | md5sum | cut -c1-32) > /dev/shm/index.html; `+
			`exec httpd -f -p 8080 -h /dev/shm"`))

	sum := func(variable string) string {
		return fmt.Sprintf("%x", md5.Sum(slices.Concat([]byte(variable+"\n"), content, content)))
	}
	c.serve(3, sum(variable))

	// An exported spec shows its variables, and keeps its files when it is edited and applied again.
	exported := strings.Replace(c.run(c.Cells[1], 0, "cluster", "export"), variable, "short", 1)
	if err := os.WriteFile(path, []byte(exported), 0o644); err != nil {
		t.Fatal(err)
	}

	c.run(c.Cells[1], 0, "apply", "-f", path)
	c.serve(3, sum("short"))
}
