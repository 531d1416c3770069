package shim

import (
	"bufio"
	"bytes"
	"fmt"
	"reflect"
	"strings"
	"testing"

	"colloid.net/runnerd/procfs"
	"colloid.net/runnerd/record"
	"colloid.net/runnerd/sandbox"
)

func configs() []*Config {
	return []*Config{
		{Directory: "/d", Arguments: []string{"/bin/x", "a"}, Environment: []string{"A=b"}, Identity: true, UID: 5, GID: 6},
		{Directory: "/d", Watch: true, Root: procfs.Process{PID: 7, StartTicks: 8}, Cgroup: []string{"/sys/fs/cgroup/a"}},
		{Directory: "/d", Arguments: []string{"x"}, Sandbox: &sandbox.Config{
			Rootfs: "/r", UIDBase: 1 << 17, GIDBase: 1 << 17, Count: sandbox.IDCount, Hostname: "h", Init: true,
			Mounts: []sandbox.Mount{{Target: "/tmp", Tmpfs: true}}, StopSignal: 15,
		}},
	}
}

// FuzzParseConfig checks that an accepted configuration round-trips exactly.
func FuzzParseConfig(f *testing.F) {
	for _, c := range configs() {
		f.Add(c.record().Encode())
	}

	f.Add([]byte("directory \"/d\"\nversion \"" + configVersion + "\"\n"))
	f.Fuzz(func(t *testing.T, text []byte) {
		r, err := record.Parse(text)
		if err != nil {
			return
		}

		c, err := parseConfig(r)
		if err != nil {
			if strings.Contains(err.Error(), "\n") {
				t.Fatalf("%q", err)
			}
			return
		}

		if !reflect.DeepEqual(c.record().Encode(), r.Encode()) {
			t.Fatalf("%q became %q", r.Encode(), c.record().Encode())
		}
	})
}

// Lenient parsing would turn an invalid UID, or 4294967296, into root.
func TestConfigParsingIsStrict(t *testing.T) {
	for _, c := range configs() {
		parsed, err := parseConfig(c.record())
		if err != nil || !bytes.Equal(parsed.record().Encode(), c.record().Encode()) {
			t.Errorf("%+v became %+v, %v", c, parsed, err)
		}

		for name, value := range map[string]string{"uid": "4294967296", "gid": "x", "identity": "True", "session": "07",
			"extra": "-1", "new_field": "1"} {
			r := c.record()
			r.Set(name, value)
			if parsed, err := parseConfig(r); err == nil {
				t.Errorf("%s %q was parsed as %+v", name, value, parsed)
			}
		}
	}
}

// FuzzParseWord fuzzes the shim's reply and checks that its size is bounded.
func FuzzParseWord(f *testing.F) {
	f.Add([]byte("ok 12 345\n"))
	f.Add([]byte("error the program is missing\n"))
	f.Add([]byte("ok 0 1\n"))
	f.Add([]byte("\n"))
	f.Add(bytes.Repeat([]byte("x"), 5000))

	f.Fuzz(func(t *testing.T, said []byte) {
		p, err := readWord(bufio.NewReaderSize(bytes.NewReader(said), 4096))
		if err != nil {
			if p != (procfs.Process{}) && !strings.HasPrefix(string(said), "ok ") || err.Error() == "" || len(err.Error()) > 4096 {
				t.Fatalf("%+v beside %q", p, err)
			}
			return
		}

		line, _, _ := strings.Cut(string(said), "\n")
		if word := fmt.Sprintf("ok %d %d", p.PID, p.StartTicks); p.PID <= 0 || len(word) > len(line) {
			t.Fatalf("%q became %q", line, word)
		}
	})
}

func FuzzParseMark(f *testing.F) {
	f.Add("12:345:/var/lib/x/instances/a")
	f.Add("-1:x:/a")
	f.Add("1:2")

	f.Fuzz(func(t *testing.T, value string) {
		p, directory, ok := parseMark(value)
		if !ok {
			return
		}
		if !strings.HasSuffix(value, ":"+directory) || p.PID < 0 || p.PID == 0 && p.StartTicks != 0 {
			t.Fatalf("%q became %+v in %q", value, p, directory)
		}
	})
}
