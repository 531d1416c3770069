package blockd

import (
	"bufio"
	"bytes"
	"crypto/ed25519"
	"crypto/tls"
	"encoding/binary"
	"fmt"
	"io"
	"net"
	"testing"
	"time"

	pb "go.etcd.io/raft/v3/raftpb"

	"colloid.net/internal/testenv"
	"colloid.net/internal/trust"
	"colloid.net/internal/trust/keytls"
	"colloid.net/internal/trust/trusttest"
	"colloid.net/ipc/blockpb"
	"colloid.net/volumed/blockd/replica"
)

// farHost plays another blockd, which reads from a connection only when the test does.
type farHost struct {
	address string
	pulses  chan *tls.Conn
	links   chan *tls.Conn
}

func listenAsPeer(t *testing.T, address string) *farHost {
	listener, err := net.Listen("tcp", address)
	mustSucceed(t, err)
	t.Cleanup(func() { listener.Close() })

	h := &farHost{listener.Addr().String(), make(chan *tls.Conn, 16), make(chan *tls.Conn, 16)}
	config := keytls.Config(trusttest.Private("peer"), func(trust.Key) bool { return true }, protocol)
	go accept(listener, func(socket net.Conn) {
		conn := tls.Server(socket, config)
		conn.SetDeadline(time.Now().Add(time.Minute))
		var greeting hello
		switch err := binary.Read(conn, binary.LittleEndian, &greeting); {
		case err != nil:
		case greeting.IsPulse:
			conn.Write([]byte{0})
			h.pulses <- conn
		default:
			h.links <- conn
		}
	})

	return h
}

func newLinkedVolume(d *Daemon, id uint64, address, fallback string) *volume {
	v := &volume{daemon: d, group: fmt.Sprint("db-", id), links: map[uint64]*link{}}
	key := trusttest.Private("peer").Public().(ed25519.PublicKey)
	v.setPeers([]*blockpb.Peer{{Replica: id, Key: key, Address: address, Fallback: fallback}})
	return v
}

func heartbeatTo(id uint64) *replica.Message {
	return &replica.Message{To: id, Raft: &pb.Message{Type: pb.MsgHeartbeat.Enum()}}
}

func entryTo(id uint64, size int) *replica.Message {
	return &replica.Message{To: id, Raft: &pb.Message{Type: pb.MsgApp.Enum(), Entries: []*pb.Entry{{Data: make([]byte, size)}}}}
}

func awaitConn(t *testing.T, conns chan *tls.Conn, meanwhile func()) *tls.Conn {
	t.Helper()
	for deadline := time.Now().Add(30 * time.Second); time.Now().Before(deadline); time.Sleep(10 * time.Millisecond) {
		meanwhile()
		if len(conns) > 0 {
			return <-conns
		}
	}

	t.Fatal("no connection has arrived")
	return nil
}

func TestHeartbeatsShareOneConnectionAndPassTheData(t *testing.T) {
	const count = 3
	far := listenAsPeer(t, "127.0.0.1:0")
	d := &Daemon{ctx: t.Context(), key: trusttest.Private("self")}
	var volumes []*volume
	for id := range uint64(count) {
		v := newLinkedVolume(d, id, far.address, "")
		volumes = append(volumes, v)
		for range 6 { // the peer never reads these
			v.send(entryTo(id, 1<<20))
		}
	}

	beat := func() {
		for id, v := range volumes {
			v.send(heartbeatTo(uint64(id)))
		}
	}

	stream := bufio.NewReader(awaitConn(t, far.pulses, beat))
	go func() {
		for ; t.Context().Err() == nil; time.Sleep(10 * time.Millisecond) {
			beat()
		}
	}()

	for heard := map[uint64]bool{}; len(heard) < count; {
		var ids [2]uint64
		mustSucceed(t, binary.Read(stream, binary.LittleEndian, &ids))
		_, err := readMessage(stream)
		mustSucceed(t, err)
		heard[ids[1]] = true
	}

	if len(far.pulses) > 0 {
		t.Fatal("the host has opened a second pulse")
	}
}

func TestALinkReturnsToTheDirectPath(t *testing.T) {
	testenv.Full(t)
	detour := listenAsPeer(t, "127.0.0.1:0")

	// Nothing listens at the peer's own address yet. The detour keeps other tests from taking the port.
	_, port, _ := net.SplitHostPort(detour.address)
	address := net.JoinHostPort("127.0.0.77", port)
	v := newLinkedVolume(&Daemon{ctx: t.Context(), key: trusttest.Private("self")}, 1, address, detour.address)
	send := func() { v.send(entryTo(1, 1)) }

	// If the garbage collector closed this connection, the link would dial the direct address for that reason alone.
	tunnel := awaitConn(t, detour.links, send)
	defer tunnel.Close()

	conn := awaitConn(t, listenAsPeer(t, address).links, send)
	send()
	_, err := readMessage(conn)
	mustSucceed(t, err)
}

// A host speaks only for its own replicas, and a replica that takes no heartbeats holds up no other.
func FuzzPulse(f *testing.F) {
	frame := func(from uint64) []byte {
		var s sender
		s.enqueue(append(binary.LittleEndian.AppendUint64(nil, from), make([]byte, 8)...), heartbeatTo(0))
		return s.queue
	}
	f.Add(append(bytes.Repeat(frame(1), 2*heartbeatsMax), frame(2)...))

	var s sender
	beats := []replica.Beat{{Leader: 1, Follower: 2}, {Leader: 2, Follower: 2}}
	s.enqueue(make([]byte, pulseHeaderSize), &replica.Message{Heartbeat: &replica.Heartbeat{Beats: beats}})
	f.Add(s.queue)

	f.Fuzz(func(t *testing.T, stream []byte) {
		busy := &volume{}
		busy.mutex.Lock()
		own := &link{volume: busy, heartbeats: make(chan *replica.Message, heartbeatsMax)}
		foreign := &link{volume: busy, heartbeats: make(chan *replica.Message, heartbeatsMax)}
		ps := pulses{links: map[remoteID]*link{{"key", 1}: own, {"other key", 2}: foreign}}
		ps.receive(bufio.NewReadWriter(bufio.NewReader(bytes.NewReader(stream)), bufio.NewWriter(io.Discard)), []byte("key"))
		if len(foreign.heartbeats) > 0 {
			t.Fatal("a host has sent a heartbeat in the name of another")
		}
	})
}
