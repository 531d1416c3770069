package tree

import (
	"bytes"
	"errors"
	"fmt"
	"os"
	"syscall"
	"testing"

	"colloid.net/internal/testenv"
)

func TestOwnersAreKeptOnRequest(t *testing.T) {
	testenv.Needs(t, testenv.OtherUsers)

	from := t.TempDir()
	err := errors.Join(os.Mkdir(from+"/d", 0o700), os.WriteFile(from+"/d/file", nil, 0o600), os.Symlink("file", from+"/d/link"),
		os.Chown(from+"/d", 70, 71), os.Chown(from+"/d/file", 72, 73), os.Lchown(from+"/d/link", 74, 75))
	if err != nil {
		t.Fatal(err)
	}

	const kept, taken = "70:71 72:73 74:75 ", "0:0 0:0 0:0 "
	for _, c := range []struct {
		sent, received Owners
		want           string
	}{
		{ReceiverOwns, KeepOwners, kept},
		{KeepOwners, SenderDecides, kept},
		{ReceiverOwns, SenderDecides, kept},
		{KeepOwners, ReceiverOwns, taken}, // a container cannot choose owners on the operator's machine
	} {
		var archive bytes.Buffer
		to, got := t.TempDir(), ""
		_, sendErr := Send(&archive, open(t, from), "d", "d", c.sent)
		result, err := Receive(&archive, open(t, to), "d", c.received)
		if err := errors.Join(sendErr, err); err != nil {
			t.Fatal(err)
		}

		for _, name := range []string{"/d", "/d/file", "/d/link"} {
			var stat syscall.Stat_t
			syscall.Lstat(to+name, &stat)
			got += fmt.Sprintf("%d:%d ", stat.Uid, stat.Gid)
		}

		if got != c.want || result.Lost() != "" {
			t.Errorf("%+v: the owners are %s, with the report %q", c, got, result.Lost())
		}
	}
}

func TestHardLinksAreReported(t *testing.T) {
	from := t.TempDir()
	if err := errors.Join(os.WriteFile(from+"/a", nil, 0o600), os.Link(from+"/a", from+"/b")); err != nil {
		t.Fatal(err)
	}
	if left, err := Send(new(bytes.Buffer), open(t, from), ".", "d", ReceiverOwns); err != nil || left.HardLinks != 1 {
		t.Errorf("%+v, %v", left, err)
	}
}
