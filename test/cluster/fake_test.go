package cluster

import (
	"context"
	"encoding/json"
	"errors"
	"flag"
	"fmt"
	"math/bits"
	"net"
	"os"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"testing"
	"time"

	"colloid.net/internal/testenv"
	"colloid.net/ipc/api"
	"colloid.net/ipc/launch"
)

// playMeshd is a fake meshd for testing the harness itself. It considers a cell alive if its API socket accepts
// connections.
func playMeshd() int {
	flags := flag.NewFlagSet("meshd", flag.ContinueOnError)
	descriptor := flags.Int("launcher-fd", -1, "")
	flags.String("trust-policy", "", "")
	flags.Uint("edge-uid", 0, "")
	flags.Uint("control-uid", 0, "")
	flags.Uint("notify-uid", 0, "")
	flags.Uint("backup-uid", 0, "")
	flags.String("directory", "", "")
	socket := flags.String("socket", "", "")
	bind := flags.String("bind", "", "")
	flags.String("join", "", "")
	if err := flags.Parse(os.Args[1:]); err != nil {
		return launch.ExitMisconfigured
	}

	receiver, err := launch.NewReceiver(*descriptor)
	if err != nil {
		fmt.Fprintln(os.Stderr, err)
		return 1
	}

	os.Remove(*socket)
	listener, err := net.Listen("unix", *socket)
	if err != nil {
		fmt.Fprintln(os.Stderr, err)
		return 1
	}

	go serveStatus(listener, *socket, *bind)
	for {
		name, connection, err := receiver.Next()
		if err != nil {
			return 0
		}
		fmt.Printf("fake meshd got a connection to %s\n", name)
		defer connection.Close()
	}
}

func serveStatus(listener net.Listener, socket, bind string) {
	for {
		connection, err := listener.Accept()
		if err != nil {
			return
		}

		go func() {
			defer connection.Close()

			buffer := make([]byte, 4096)
			if n, err := connection.Read(buffer); err != nil || n == 0 {
				return
			}

			text, err := json.Marshal(fakeStatus(socket, bind, api.Code(buffer[0]) == api.CodeStatus))
			if err != nil {
				return
			}

			frame := []byte{0, byte(len(text) >> 16), byte(len(text) >> 8), byte(len(text))}
			connection.Write(append(append(frame, text...), 0, 0, 0, 0))
		}()
	}
}

func fakeStatus(socket, bind string, neighbours bool) api.Status {
	status := api.Status{Cell: api.CellSelf{ID: bind, State: "active"}}
	base := filepath.Dir(filepath.Dir(filepath.Dir(socket)))
	entries, err := os.ReadDir(base)
	if err != nil || !neighbours {
		return status
	}

	for _, entry := range entries {
		if !entry.IsDir() || !strings.HasPrefix(entry.Name(), "cell-") {
			continue
		}

		info := api.CellInfo{ID: entry.Name(), State: "dead"}
		if connection, err := net.Dial("unix", filepath.Join(base, entry.Name(), "run", "colloid.sock")); err == nil {
			connection.Close()
			info.State = "alive"
		}

		status.Cells = append(status.Cells, info)
	}

	return status
}

// fakeBinaries builds the real colloid and runnerd and adds the fake meshd.
func fakeBinaries(t *testing.T) string {
	t.Helper()
	directory := t.TempDir()
	if err := testenv.Build(directory, "./cmd/colloid", "./cmd/runnerd", "./cmd/runnerd-shim", "./cmd/runnerd-wasm",
		"./cmd/volumed", "./examples/hello"); err != nil {
		t.Fatal(err)
	}

	self, err := os.Executable()
	if err != nil {
		t.Fatal(err)
	}
	if err := copyProgram(self, filepath.Join(directory, "meshd")); err != nil {
		t.Fatal(err)
	}

	return directory
}

// Covers: F134.
func TestCellsDieComeBackAndLeaveNothingBehind(t *testing.T) {
	testenv.Full(t)
	if testing.Short() {
		t.Skip("builds programs and starts processes: not with -short")
	}

	binaries := fakeBinaries(t)
	networks := map[string]bool{"loopback": true}
	if testenv.Has(testenv.NetworkNamespaces) {
		networks["namespaces"] = false
	} else {
		t.Log("network namespaces need root: only loopback is tested")
	}

	for name, loopback := range networks {
		t.Run(name, func(t *testing.T) {
			c, err := Start(t.Context(), Options{Name: "colloid-test-" + name, Binaries: binaries,
				Programs: []string{"hello"}, Loopback: loopback, Log: t.Logf})
			if err != nil {
				t.Fatal(err)
			}
			t.Cleanup(func() { c.Close() })
			checkLife(t, c)
			if err := c.Close(); err != nil {
				t.Fatal(err)
			}

			if left := Leftovers(c.Directory); len(left) != 0 {
				t.Fatalf("left behind: %v", left)
			}
		})
	}
}

func checkLife(t *testing.T, c *Cluster) {
	t.Helper()
	victim := c.Cells[1]

	// Expect the keeper, launcher, meshd, runnerd and volumed, with each helper connected to meshd.
	await(t, victim, 5)
	if err := WaitFor(t.Context(), time.Minute, "runnerd to be connected", func(context.Context) error {
		if !strings.Contains(victim.LogTail(10000), "connection to runnerd") {
			return errors.New("the log does not say so")
		}
		return nil
	}); err != nil {
		t.Fatal(err)
	}

	checkIdentities(t, c, victim)
	if n, err := victim.KillProgram("meshd"); err != nil || n != 1 {
		t.Fatalf("killed %d meshd, %v", n, err)
	}
	if err := victim.WaitActive(t.Context(), time.Minute); err != nil {
		t.Fatal(err)
	}
	if err := victim.Kill(); err != nil {
		t.Fatal(err)
	}

	await(t, victim, 0)
	if err := c.WaitConverged(t.Context(), time.Minute); err != nil {
		t.Fatal(err)
	}
	if err := victim.Start(t.Context()); err != nil {
		t.Fatal(err)
	}
	if err := c.WaitConverged(t.Context(), time.Minute); err != nil {
		t.Fatalf("%v%s", err, c.logTails())
	}

	// Children exit when the launcher is killed.
	if n, err := victim.KillProgram("colloid"); err != nil || n != 1 {
		t.Fatalf("killed %d launchers, %v", n, err)
	}

	await(t, victim, 0)
}

func await(t *testing.T, cell *Cell, count int) {
	t.Helper()
	if err := WaitFor(t.Context(), time.Minute, "processes", func(context.Context) error {
		if ids := cell.Processes(); len(ids) != count {
			return fmt.Errorf("%d of %d: %v", len(ids), count, ids)
		}
		return nil
	}); err != nil {
		t.Fatalf("%v\n%s", err, cell.LogTail(4000))
	}
}

// checkIdentities checks that meshd is unprivileged and that runnerd has reduced capabilities.
func checkIdentities(t *testing.T, c *Cluster, cell *Cell) {
	t.Helper()
	if !testenv.Has(testenv.NetworkNamespaces) {
		return
	}

	var seen []string
	for _, id := range cell.Processes() {
		text, err := os.ReadFile("/proc/" + strconv.Itoa(id) + "/status")
		if err != nil {
			t.Fatal(err)
		}

		fields := map[string]string{}
		for line := range strings.Lines(string(text)) {
			name, value, _ := strings.Cut(line, ":")
			fields[name] = strings.TrimSpace(value)
		}

		uid, _, _ := strings.Cut(fields["Uid"], "\t")
		seen = append(seen, fmt.Sprintf("%s uid %s effective %s", fields["Name"], uid, fields["CapEff"]))
		rights, err := strconv.ParseUint(fields["CapEff"], 16, 64)
		if err != nil {
			t.Fatal(err)
		}

		// Check only that there are fewer than root's 41 capabilities. The launcher's tests check the exact list.
		if n := bits.OnesCount64(rights); fields["Name"] == "runnerd" && (n == 0 || n > 16) {
			t.Errorf("runnerd has %d capabilities: %x", n, rights)
		}
	}

	for _, want := range []string{"runnerd uid 0 effective", "effective 0000000000000000"} {
		if !slices.ContainsFunc(seen, func(s string) bool { return strings.Contains(s, want) }) {
			t.Errorf("no process has %q: %q", want, seen)
		}
	}
}
