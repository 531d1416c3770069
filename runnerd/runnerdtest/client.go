// Package runnerdtest drives runnerd from tests. A Client acts as meshd, and a Daemon runs the real binary.
package runnerdtest

import (
	"errors"
	"fmt"
	"maps"
	"net"
	"os"
	"slices"
	"sync"
	"testing"
	"time"

	"golang.org/x/sys/unix"
	"google.golang.org/protobuf/proto"

	"colloid.net/internal/workload"
	"colloid.net/ipc/ring"
	"colloid.net/ipc/runnerpb"
	"colloid.net/runnerd"
)

// Timeout is how long tests wait for an expected event. It is longer under CPU emulation.
var Timeout = func() time.Duration {
	if os.Getenv("COLLOID_VM") != "" {
		return time.Minute
	}
	return 20 * time.Second
}()

// Client is a fake meshd connection. It is safe for concurrent use.
type Client struct {
	t    testing.TB
	Link *ring.Link
	// Tests lock Reading to stop the client from reading.
	Reading sync.Mutex

	mutex        sync.Mutex
	changed      *sync.Cond
	sequence     uint64
	Hello        *runnerpb.Hello
	instances    map[runnerd.InstanceID]*runnerpb.Instance
	unlisted     map[runnerd.InstanceID]*runnerpb.Instance // instances not yet listed since the last Hello
	listings     int
	acknowledged uint64
	err          error
	states       []string // every state seen, in order: "id STATE"
	attached     map[uint64]string
	prepared     map[runnerd.InstanceID][]string // prefetch results; "" = success
	// BlobRequest lists runnerd's peer blob requests. The client declines them all.
	BlobRequest []*runnerpb.BlobRequest
	channel     uint64
	descriptors sync.Map // chan *os.File by channel, while Attach waits
}

// Pair creates a connected pair of Unix streams.
func Pair(t testing.TB) (ours, theirs *net.UnixConn) {
	t.Helper()
	pair, err := unix.Socketpair(unix.AF_UNIX, unix.SOCK_STREAM|unix.SOCK_CLOEXEC, 0)
	if err != nil {
		t.Fatal(err)
	}
	return FileConn(t, pair[0]), FileConn(t, pair[1])
}

// FileConn converts fd to a connection, taking ownership of it.
func FileConn(t testing.TB, fd int) *net.UnixConn {
	t.Helper()
	file := os.NewFile(uintptr(fd), "pair")
	defer file.Close()
	conn, err := net.FileConn(file)
	if err != nil {
		t.Fatal(err)
	}
	return conn.(*net.UnixConn)
}

// Attach connects a client to a supervisor of this process.
func Attach(t testing.TB, s *runnerd.Supervisor) *Client {
	t.Helper()
	ours, theirs := Pair(t)
	if err := s.Attach(theirs); err != nil {
		t.Fatal(err)
	}
	return Accept(t, ours)
}

// Accept takes the rings that a runnerd passes and waits for its first listing.
func Accept(t testing.TB, conn *net.UnixConn) *Client {
	t.Helper()
	link, err := ring.Accept(conn)
	if err != nil {
		t.Fatal(err)
	}

	c := &Client{t: t, Link: link, instances: map[runnerd.InstanceID]*runnerpb.Instance{},
		attached: map[uint64]string{}, prepared: map[runnerd.InstanceID][]string{}}
	c.changed = sync.NewCond(&c.mutex)
	t.Cleanup(c.Close)
	go c.receiveDescriptors()
	go c.receive()
	c.Until("the initial instance list", func() bool { return c.Hello != nil && c.listings > 0 })
	return c
}

// Close ends the connection.
func (c *Client) Close() {
	c.Link.Close()
}

func (c *Client) receiveDescriptors() {
	defer c.Link.Close()
	for {
		tag, file, err := c.Link.ReceiveDescriptor()
		if err != nil {
			return
		}

		if came, wanted := c.descriptors.LoadAndDelete(tag); wanted {
			came.(chan *os.File) <- file
		} else {
			file.Close()
		}
	}
}

// AttachInvoke asks for a connection to the worker of a Wasm instance.
func (c *Client) AttachInvoke(id runnerd.InstanceID) (*os.File, error) {
	c.t.Helper()
	return c.Attach(id, &runnerpb.Attach{What: &runnerpb.Attach_Invoke{Invoke: &runnerpb.Invoke{}}})
}

// Attach asks for a descriptor; the channel and the id are filled in.
func (c *Client) Attach(id runnerd.InstanceID, attach *runnerpb.Attach) (*os.File, error) {
	c.t.Helper()
	c.mutex.Lock()
	c.channel++
	channel := c.channel
	c.mutex.Unlock()
	came := make(chan *os.File, 1)
	c.descriptors.Store(channel, came)
	attach.Channel = channel
	attach.Id = &runnerpb.InstanceID{KeyHash: id.KeyHash, Slot: uint32(id.Slot), Digest: id.Digest}
	c.Send(&runnerpb.Command{Body: &runnerpb.Command_Attach{Attach: attach}})
	reason, answered := "", false
	c.Until("the reply to an attach command", func() bool { reason, answered = c.attached[channel]; return answered })
	if reason != "" {
		return nil, errors.New(reason)
	}

	return <-came, nil
}

func (c *Client) receive() {
	buffer := make([]byte, ring.RecordMax)
	for {
		n, ok, err := c.Link.Receive(buffer)
		if err != nil {
			c.mutex.Lock()
			c.err = err
			c.changed.Broadcast()
			c.mutex.Unlock()
			return
		}

		if !ok {
			c.Link.Wait(-1)
			continue
		}

		event := new(runnerpb.Event)
		if err := proto.Unmarshal(buffer[:n], event); err != nil {
			panic(err)
		}

		c.take(event)
		c.Reading.Lock()
		c.Reading.Unlock() //nolint:staticcheck // A test holds the lock to pause this reader.
	}
}

func (c *Client) take(event *runnerpb.Event) {
	c.mutex.Lock()
	defer c.mutex.Unlock()
	defer c.changed.Broadcast()

	c.acknowledged = max(c.acknowledged, event.Acknowledged)
	switch body := event.Body.(type) {
	case *runnerpb.Event_Hello:
		c.Hello = body.Hello
		c.unlisted = maps.Clone(c.instances)
	case *runnerpb.Event_Listing:
		c.listings++
		for id := range c.unlisted {
			delete(c.instances, id)
		}
	case *runnerpb.Event_BlobRequest:
		c.BlobRequest = append(c.BlobRequest, body.BlobRequest)
		go c.Send(&runnerpb.Command{Body: &runnerpb.Command_NoBlob{ // must not send while holding the lock
			NoBlob: &runnerpb.NoBlob{Request: body.BlobRequest.Number, Alone: true},
		}})
	case *runnerpb.Event_Attached:
		c.attached[body.Attached.Channel] = body.Attached.Error
	case *runnerpb.Event_Prepared:
		id := IDOf(body.Prepared.Id)
		c.prepared[id] = append(c.prepared[id], body.Prepared.Error)
	case *runnerpb.Event_Instance:
		id := IDOf(body.Instance.Id)
		delete(c.unlisted, id)
		c.states = append(c.states, fmt.Sprintf("%s %s", id, body.Instance.State))
		if body.Instance.State == runnerpb.InstanceState_INSTANCE_GONE {
			delete(c.instances, id)
			return
		}
		c.instances[id] = body.Instance
	}
}

// IDOf returns the comparable form of an id.
func IDOf(m *runnerpb.InstanceID) runnerd.InstanceID {
	return runnerd.InstanceID{KeyHash: m.GetKeyHash(), Slot: uint16(m.GetSlot()), Digest: m.GetDigest()}
}

// Send sends one command and returns its sequence.
func (c *Client) Send(command *runnerpb.Command) uint64 {
	c.mutex.Lock()
	defer c.mutex.Unlock()

	c.sequence++
	command.Sequence = c.sequence
	record, err := proto.Marshal(command)
	if err != nil {
		c.t.Fatal(err)
	}

	for deadline := time.Now().Add(Timeout); !c.Link.Send(record); time.Sleep(time.Millisecond) {
		if c.Link.Err() != nil || time.Now().After(deadline) {
			break // the test will time out
		}
	}

	return c.sequence
}

// Start asks runnerd to start an instance of a spec.
func (c *Client) Start(key string, slot uint32, spec *workload.Spec) runnerd.InstanceID {
	c.t.Helper()
	m := StartOf(c.t, key, slot, spec)
	c.Send(&runnerpb.Command{Body: &runnerpb.Command_Start{Start: m}})
	return IDOf(m.Id)
}

// Prepare requests a prefetch for an instance.
func (c *Client) Prepare(key string, slot uint32, spec *workload.Spec) runnerd.InstanceID {
	c.t.Helper()
	m := StartOf(c.t, key, slot, spec)
	m.PrepareOnly = true
	c.Send(&runnerpb.Command{Body: &runnerpb.Command_Start{Start: m}})
	return IDOf(m.Id)
}

// AwaitPrepared waits for the result of an instance's nth Prepare, counting from 1, and returns its error.
func (c *Client) AwaitPrepared(id runnerd.InstanceID, n int) string {
	c.t.Helper()
	for end := time.Now().Add(prefetchTimeout); c.Prepared(id) < n; time.Sleep(5 * time.Millisecond) {
		if time.Now().After(end) {
			c.t.Fatalf("prefetch %d of %s did not finish", n, id)
		}
	}

	c.mutex.Lock()
	defer c.mutex.Unlock()

	return c.prepared[id][n-1]
}

// prefetchTimeout is longer than Timeout because prefetches run at the lowest priority.
var prefetchTimeout = 15 * Timeout

// Prepared returns the number of prefetch results for an instance.
func (c *Client) Prepared(id runnerd.InstanceID) int {
	c.mutex.Lock()
	defer c.mutex.Unlock()
	return len(c.prepared[id])
}

// StartOf builds a Start command.
func StartOf(t testing.TB, key string, slot uint32, spec *workload.Spec) *runnerpb.Start {
	t.Helper()
	encoded, err := workload.Encode(spec)
	if err != nil {
		t.Fatal(err)
	}

	hash := uint64(14695981039346656037)
	for _, b := range []byte(key) {
		hash = (hash ^ uint64(b)) * 1099511628211
	}

	return &runnerpb.Start{
		Id:  &runnerpb.InstanceID{KeyHash: hash, Slot: slot, Digest: spec.InstanceDigest()},
		Key: key, Spec: encoded, Address: []byte{127, 0, 0, 1}, CellId: 0x1234,
	}
}

// Stop asks runnerd to stop and remove an instance.
func (c *Client) Stop(id runnerd.InstanceID, grace time.Duration) {
	c.Send(&runnerpb.Command{Body: &runnerpb.Command_Stop{Stop: &runnerpb.Stop{
		Id:                &runnerpb.InstanceID{KeyHash: id.KeyHash, Slot: uint32(id.Slot), Digest: id.Digest},
		GraceMilliseconds: uint32(grace / time.Millisecond),
	}}})
}

// Withdraw cancels a Prepare.
func (c *Client) Withdraw(id runnerd.InstanceID) {
	c.Send(&runnerpb.Command{Body: &runnerpb.Command_Stop{Stop: &runnerpb.Stop{
		Id: &runnerpb.InstanceID{KeyHash: id.KeyHash, Slot: uint32(id.Slot), Digest: id.Digest}, PreparedOnly: true,
	}}})
}

// Until waits for a condition, which is evaluated under the lock after every event.
func (c *Client) Until(what string, condition func() bool) {
	c.t.Helper()
	c.mutex.Lock()
	defer c.mutex.Unlock()

	late := false
	timer := time.AfterFunc(Timeout, func() {
		c.mutex.Lock()
		late = true
		c.changed.Broadcast()
		c.mutex.Unlock()
	})
	defer timer.Stop()

	for !condition() {
		if late || c.err != nil {
			c.t.Fatalf("timed out waiting for %s (link: %v); seen: %v; now: %v", what, c.err, last(c.states), c.instances)
		}
		c.changed.Wait()
	}
}

func last(states []string) []string { return states[max(0, len(states)-20):] }

// Await waits until an instance reaches a state and returns it.
func (c *Client) Await(id runnerd.InstanceID, state runnerpb.InstanceState) *runnerpb.Instance {
	c.t.Helper()
	var found *runnerpb.Instance
	c.Until(fmt.Sprintf("%s of %s", state, id), func() bool {
		found = c.instances[id]
		return found.GetState() == state && found != nil
	})
	return found
}

// AwaitGone waits until the instance does not exist.
func (c *Client) AwaitGone(id runnerd.InstanceID) {
	c.t.Helper()
	c.Until("end of "+id.String(), func() bool {
		return c.instances[id] == nil && slices.Contains(c.states, id.String()+" INSTANCE_GONE")
	})
}

// AwaitAcknowledged waits until a command was carried out or refused.
func (c *Client) AwaitAcknowledged(sequence uint64) {
	c.t.Helper()
	c.Until(fmt.Sprintf("acknowledgement of %d", sequence), func() bool { return c.acknowledged >= sequence })
}

// Instance returns the last reported state of an instance, or nil.
func (c *Client) Instance(id runnerd.InstanceID) *runnerpb.Instance {
	c.mutex.Lock()
	defer c.mutex.Unlock()
	return c.instances[id]
}

// Count returns the number of known instances.
func (c *Client) Count() int {
	c.mutex.Lock()
	defer c.mutex.Unlock()
	return len(c.instances)
}

// AwaitCount waits until at most the given number of instances are known.
func (c *Client) AwaitCount(most int) {
	c.t.Helper()
	c.Until(fmt.Sprintf("at most %d instances", most), func() bool { return len(c.instances) <= most })
}

// AwaitEnd waits until runnerd has closed the connection.
func (c *Client) AwaitEnd() {
	c.t.Helper()
	c.mutex.Lock()
	defer c.mutex.Unlock()

	for deadline := time.Now().Add(Timeout); c.err == nil; {
		if time.Now().After(deadline) {
			c.t.Fatal("the connection was not closed")
		}
		c.mutex.Unlock()
		time.Sleep(5 * time.Millisecond)
		c.mutex.Lock()
	}
}

// Locked is like Instance, for Until conditions, which already hold the lock.
func (c *Client) Locked(id runnerd.InstanceID) *runnerpb.Instance { return c.instances[id] }
