package apiserver

import (
	"errors"
	"fmt"
	"net"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"syscall"
	"testing"

	"colloid.net/internal/testenv"
	"colloid.net/ipc/api"
	"colloid.net/ipc/unixsock"
)

const clientChild = "CONTROL_TEST_SOCKET"

// Real processes of three users get the right access levels.
// Covers: F135.
func TestLevelsOfRealUsers(t *testing.T) {
	if path := os.Getenv(clientChild); path != "" {
		actAsClient(path)
		return
	}
	testenv.Needs(t, testenv.OtherUsers)

	const readers, writers, nonMember = 54001, 54002, 54003
	path, j := serve(t, func(o *Options) {
		o.UID, o.ReadGroup, o.WriteGroup = 54000, readers, writers
	})

	// Open up the permissions so that the daemon's own check is tested.
	os.Chmod(path, 0o666)
	os.Chmod(filepath.Dir(path), 0o755)
	many := []uint32{readers}
	for i := range uint32(500) {
		many = append(many, 60000+i)
	}

	for _, test := range []struct {
		name     string
		uid, gid uint32
		groups   []uint32
		want     string
	}{
		{"root", 0, 0, nil, "read yes, write yes"},
		{"daemon", 54000, nonMember, nil, "read yes, write yes"},
		{"reader", nonMember, readers, nil, "read yes, write no"},
		{"supplementary reader", nonMember, nonMember, []uint32{1, readers}, "read yes, write no"},
		{"reader in many groups", nonMember, nonMember, many, "read yes, write no"},
		{"writer", nonMember, nonMember, []uint32{writers}, "read yes, write yes"},
		{"stranger", nonMember, nonMember, []uint32{nonMember}, "read no, write no"},
	} {
		child := exec.Command("/proc/self/exe", "-test.run=^TestLevelsOfRealUsers$")
		child.Env = append(os.Environ(), clientChild+"="+path)
		child.Dir = "/"
		child.SysProcAttr = &syscall.SysProcAttr{
			Credential: &syscall.Credential{Uid: test.uid, Gid: test.gid, Groups: test.groups},
		}

		output, err := child.CombinedOutput()
		if err != nil || !strings.Contains(string(output), test.want) {
			t.Errorf("%s: want %q, got %v\n%s", test.name, test.want, err, output)
		}
	}

	for _, line := range []string{"uid 54003", `was refused set "spread.web"`, `: set "spread.web"`} {
		if !strings.Contains(j.text(), line) {
			t.Errorf("%q is not in the log:\n%s", line, j.text())
		}
	}
}

func actAsClient(path string) {
	answer := func(code api.Code, payload []byte) string {
		c, err := api.Dial(path)
		if err != nil {
			return err.Error()
		}
		defer c.Close()

		var refused *api.ReplyError
		_, err = c.Do(code, payload)
		switch {
		case err == nil:
			return "yes"
		case errors.As(err, &refused) && refused.Errno == api.ErrorPermission:
			return "no"
		}

		return err.Error()
	}

	fmt.Printf("read %s, write %s\n", answer(api.CodeStatus, nil),
		answer(api.CodeSet, api.WriteRequest{Key: "spread.web"}.Append(nil)))
}

func TestAccessReportsWritePermission(t *testing.T) {
	for may, want := range map[level]string{levelRead: "false", levelWrite: "true"} {
		if got := new(Server).execute(&unixsock.Credentials{}, may, api.CodeAccess, nil); string(got.Payload) != want {
			t.Errorf("level %d: got %+v, want %s", may, got, want)
		}
	}
}

func TestPeerCredentialsOfThisProcess(t *testing.T) {
	a, b, err := pair()
	if err != nil {
		t.Fatal(err)
	}
	defer a.Close()
	defer b.Close()

	got, err := unixsock.PeerCredentials(a)
	if err != nil {
		t.Fatal(err)
	}

	groups, _ := os.Getgroups()
	if got.UID != uint32(os.Geteuid()) || got.GID != uint32(os.Getegid()) || got.PID != os.Getpid() ||
		len(got.Groups) != len(groups) {
		t.Errorf("%+v, groups %v", got, groups)
	}

	for _, g := range groups {
		if !got.InGroup(g) {
			t.Errorf("group %d is missing", g)
		}
	}

	if got.InGroup(NoGroup) {
		t.Error("NoGroup matched a client")
	}
}

func pair() (a, b *net.UnixConn, err error) {
	fds, err := syscall.Socketpair(syscall.AF_UNIX, syscall.SOCK_STREAM|syscall.SOCK_CLOEXEC, 0)
	if err != nil {
		return nil, nil, err
	}

	var connections [2]*net.UnixConn
	for i, fd := range fds {
		f := os.NewFile(uintptr(fd), "pair")
		c, err := net.FileConn(f)
		f.Close()
		if err != nil {
			return nil, nil, err
		}
		connections[i] = c.(*net.UnixConn)
	}

	return connections[0], connections[1], nil
}

func TestEveryCommandHasALevel(t *testing.T) {
	for code, want := range map[api.Code]level{
		api.CodeHello: levelRead, api.CodeStatus: levelRead, api.CodeGet: levelRead, api.CodeList: levelRead,
		api.CodePeers: levelRead, api.CodeExplain: levelRead, api.CodeSet: levelWrite, api.CodeDelete: levelWrite,
		api.CodeResolve: levelWrite, api.CodeConnect: levelWrite, api.CodeLeave: levelWrite,
		api.CodeRevoke: levelWrite,
		api.CodeForget: levelWrite, api.CodeAdmission: levelWrite, api.CodeWasmInvoke: levelWrite,
	} {
		if levels[code] != want {
			t.Errorf("command %#x: level %d, want %d", byte(code), levels[code], want)
		}
	}

	if LookupGroup("no such group") != NoGroup {
		t.Error("a nonexistent group has a GID")
	}
	if LookupGroup("root") != 0 {
		t.Error("group root is not 0")
	}
}
