package e2e

import (
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"golang.org/x/sys/unix"

	"colloid.net/internal/testenv"
	"colloid.net/test/cluster"
)

// A user with CAP_DAC_OVERRIDE, as volumed has, gets past the file mode of a container's exec socket.
func TestOnlyRootCanExec(t *testing.T) {
	testenv.Full(t)
	t.Parallel()
	n := startNetworked(t, cluster.Options{Cells: 1}, nil)
	n.deploy(n.idle("spread app", 0))
	cell := n.enter("spread.app", 0).cell

	directory := ""
	_ = filepath.WalkDir(cell.Directory, func(path string, entry fs.DirEntry, err error) error {
		if err == nil && entry.Name() == "control" && entry.Type() == fs.ModeSocket {
			directory = filepath.Dir(path)
		}
		return nil
	})

	parent, err := os.Open(directory)
	n.check(err)
	defer parent.Close()

	socket, err := unix.Socket(unix.AF_UNIX, unix.SOCK_SEQPACKET|unix.SOCK_CLOEXEC, 0)
	n.check(err)
	defer unix.Close(socket)

	n.check(unix.Connect(socket, &unix.SockaddrUnix{Name: fmt.Sprintf("/proc/self/fd/%d/control", parent.Fd())}))

	// Without CAP_SETUID, a process can send only its own credentials.
	const volumed = 999
	credentials := unix.UnixCredentials(&unix.Ucred{Pid: int32(os.Getpid()), Uid: volumed, Gid: volumed})
	n.check(unix.Sendmsg(socket, []byte{0}, credentials, nil, 0))
	answer := make([]byte, 1024)

	size, err := unix.Read(socket, answer)
	if err != nil || !strings.Contains(string(answer[:size]), "permission denied") {
		t.Errorf("got %q, %v", answer[:max(size, 0)], err)
	}
}
