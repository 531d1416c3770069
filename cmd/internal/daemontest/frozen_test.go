package daemontest

import (
	"bytes"
	"fmt"
	"net"
	"os"
	"os/exec"
	"path/filepath"
	"runtime"
	"strings"
	"sync"
	"syscall"
	"testing"
	"time"

	"golang.org/x/sys/unix"
	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/types/known/wrapperspb"

	"colloid.net/internal/testenv"
	"colloid.net/ipc/blockpb"
	"colloid.net/ipc/bpfpb"
	"colloid.net/ipc/gwpb"
	"colloid.net/ipc/ring"
	"colloid.net/ipc/volumepb"
	"colloid.net/volumed/holder"
)

// frozenTime covers two ticks of a helper.
const frozenTime = 2500 * time.Millisecond

func must(t *testing.T, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}

// startOnDisk runs a helper whose state directory base/name is a file system of its own. listener may be nil.
func startOnDisk(t *testing.T, base, name, policy string, listener *os.File) (stop func()) {
	testenv.Needs(t, testenv.NetworkNamespaces)
	directory, programs := filepath.Join(base, name), t.TempDir()
	testenv.MountDisk(t, directory)
	must(t, testenv.Build(programs, "./cmd/"+name))
	must(t, os.WriteFile(directory+".policy", []byte(policy), 0o644))

	command := exec.Command(filepath.Join(programs, name), "--directory", directory, "--policy", directory+".policy")
	if name == "blockd" { // file modes bind it, as they do on a host
		const dropped = "-dac_override,-dac_read_search"
		command = exec.Command("setpriv", append([]string{"--bounding-set", dropped, "--inh-caps", dropped}, command.Args...)...)
	}

	command.SysProcAttr = &syscall.SysProcAttr{Cloneflags: syscall.CLONE_NEWNET}
	command.Stderr = t.Output()
	if listener != nil {
		command.Args = append(command.Args, "--listen-fd", "3")
		command.ExtraFiles = []*os.File{listener}
	}
	must(t, command.Start())

	stop = sync.OnceFunc(func() {
		command.Process.Signal(syscall.SIGTERM)
		command.Wait()
	})
	t.Cleanup(stop)

	openMeshPort(t, command.Process.Pid)
	return stop
}

const meshPort = 12421

// openMeshPort opens meshd's UDP port in the network namespace of a process. Without it, bpfd refuses every configuration.
func openMeshPort(t *testing.T, pid int) {
	namespace, err := os.Open(fmt.Sprintf("/proc/%d/ns/net", pid))
	must(t, err)
	defer namespace.Close()

	var socket *net.UDPConn
	result := make(chan error)
	go func() {
		runtime.LockOSThread() // the thread ends with the goroutine
		err := unix.Setns(int(namespace.Fd()), unix.CLONE_NEWNET)
		if err == nil {
			socket, err = net.ListenUDP("udp4", &net.UDPAddr{Port: meshPort})
		}
		result <- err
	}()

	must(t, <-result)
	t.Cleanup(func() { socket.Close() })
}

// listen returns the socket on which a helper accepts meshd.
func listen(t *testing.T) (*net.UnixAddr, *os.File) {
	address := &net.UnixAddr{Name: fmt.Sprintf("@colloid-%d-%s", os.Getpid(), t.Name())}
	listener, err := net.ListenUnix("unix", address)
	must(t, err)
	defer listener.Close()

	file, err := listener.File()
	must(t, err)
	t.Cleanup(func() { file.Close() })
	return address, file
}

// meshd is a session with a helper.
type meshd struct {
	t        *testing.T
	link     *ring.Link
	sequence uint64
}

func connect(t *testing.T, address *net.UnixAddr) *meshd {
	conn, err := net.DialUnix("unix", nil, address)
	must(t, err)
	link, err := ring.Accept(conn)
	must(t, err)
	t.Cleanup(func() { link.Close() })
	return &meshd{t: t, link: link}
}

// call sends a command, or a heartbeat for nil, and waits until the helper has handled it.
func (m *meshd) call(command proto.Message) {
	m.t.Helper()
	m.sequence++
	m.link.Send(ring.Marshal(m.sequence, command))

	buffer := make([]byte, ring.RecordMax)
	testenv.Eventually(m.t, "an acknowledgement", func() bool {
		n, _, err := m.link.Receive(buffer)
		must(m.t, err)

		var event wrapperspb.UInt64Value // field 1 of every event is the acknowledgement
		must(m.t, proto.Unmarshal(buffer[:n], &event))
		return event.Value == m.sequence
	})
}

func networkWith(peers ...*bpfpb.Peer) *bpfpb.Command {
	data, _ := proto.Marshal(&bpfpb.Network{Address: "192.0.2.1", Port: meshPort, Subnet: 10<<24 | 64<<16 | 1<<8, Peers: peers})
	return &bpfpb.Command{Body: &bpfpb.Command_Network{Network: &bpfpb.Chunk{Data: data, Last: true}}}
}

// startTunnel waits until bpfd has its tunnel. On a kernel without WireGuard, that needs a socket in the state directory.
func (m *meshd) startTunnel(directory string) {
	m.call(networkWith())
	testenv.Eventually(m.t, "the saved network", func() bool {
		saved, _ := os.ReadFile(filepath.Join(directory, "network"))
		return len(saved) > 0
	})
	m.call(nil)
}

// Package runnerd has the same test for runnerd, with real instances.
func TestHelpersAnswerWhileTheirDiskIsFrozen(t *testing.T) {
	testenv.Full(t)
	t.Parallel()

	peer := &bpfpb.Peer{Subnet: 10<<24 | 64<<16 | 2<<8, PublicKey: bytes.Repeat([]byte{1}, 32)}
	group := &volumepb.Desired{Group: "db-0", Role: volumepb.Role_ROLE_HOLD, State: []byte("vote")}
	history := &volumepb.History{Group: "db-1", Role: volumepb.Role_ROLE_FOLLOW}

	for _, c := range []struct {
		name, policy, entry string
		commands            []proto.Message
	}{
		{"gwd", "interface eth0; pool 10.9.0.0/28", "claim 10.9.0.1: allowed", []proto.Message{
			&gwpb.Command{Lease: &gwpb.Lease{Vips: []*gwpb.VIP{{Address: "10.9.0.1", L2: true, Claim: true}}}},
			&gwpb.Command{Lease: &gwpb.Lease{}},
		}},
		{"bpfd", "", "peer 10.64.2.0/24", []proto.Message{networkWith(peer)}},
		{"volumed", "", "create volume db-0", []proto.Message{
			&volumepb.Command{Body: &volumepb.Command_Desired{Desired: group}},
			&volumepb.Command{Body: &volumepb.Command_History{History: history}},
		}},
		{"blockd", "", "create volume db-0", []proto.Message{
			&blockpb.Command{Desired: &blockpb.Desired{Group: "db-0", Action: blockpb.Action_ACTION_CREATE}},
		}},
	} {
		t.Run(c.name, func(t *testing.T) {
			t.Parallel()
			address, file := listen(t)
			base := t.TempDir()
			directory := filepath.Join(base, c.name)
			stop := startOnDisk(t, base, c.name, c.policy, file)
			connect(t, address).call(nil)
			if c.name == "bpfd" {
				connect(t, address).startTunnel(directory)
			}

			thaw := testenv.Freeze(t, directory)
			must(t, os.WriteFile(directory+".policy", []byte(c.policy+"\n# edited\n"), 0o644))
			session := connect(t, address)
			for _, command := range c.commands {
				session.call(command)
			}
			for began := time.Now(); time.Since(began) < frozenTime; time.Sleep(100 * time.Millisecond) {
				session.call(nil)
			}

			// The helper must not exit before its records are written.
			time.AfterFunc(200*time.Millisecond, thaw)
			stop()
			if text, _ := os.ReadFile(filepath.Join(directory, "audit.log")); !strings.Contains(string(text), c.entry) {
				t.Errorf("the audit log lacks %q:\n%s", c.entry, text)
			}
		})
	}
}

func TestMountdReportsWhileItsDiskIsFrozen(t *testing.T) {
	testenv.Full(t)
	t.Parallel()

	base := t.TempDir()
	must(t, os.Mkdir(base+"/blockd", 0o700))
	listener, err := holder.Listen(base + "/blockd")
	must(t, err)
	defer listener.Close()

	stop := startOnDisk(t, base, "mountd", "sync_volumes true", nil)
	accepted, err := listener.Accept()
	must(t, err)
	defer accepted.Close()
	listener.Close() // a holder would find no blockd

	thaw := testenv.Freeze(t, base+"/mountd")
	blockd := holder.Conn{UnixConn: accepted.(*net.UnixConn)}
	blockd.SetDeadline(time.Now().Add(time.Minute))
	must(t, blockd.Send(holder.Order{Group: "db-0"}))
	for began := time.Now(); time.Since(began) < frozenTime; {
		_, err := blockd.Receive(new(holder.Report))
		must(t, err)
	}

	time.AfterFunc(time.Second, thaw)
	stop()
}
