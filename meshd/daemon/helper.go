package daemon

import (
	"errors"
	"fmt"
	"io"
	"net"
	"strings"
	"time"

	"colloid.net/ipc/launch"
	"colloid.net/ipc/ring"
	"colloid.net/ipc/runnerpb"
	"colloid.net/meshd/cell"
	"colloid.net/meshd/orchestrator"
	"colloid.net/meshd/reconcile"
	"colloid.net/meshd/state"
	"google.golang.org/protobuf/proto"
)

// helper is meshd's end of the rings to runnerd. It belongs to the reactor's goroutine.
type helper struct {
	link     *ring.Link
	sequence uint64
	buffer   []byte
	address  []byte
	cellID   uint64
	// descriptors holds the file descriptors passed by runnerd over this link.
	descriptors  *ring.Descriptors
	channel      uint64    // ID of the last Attach
	takesHost    bool      // runnerd acknowledges Host commands; see watchHelper
	takesCheck   bool      // runnerd supports admission checks
	takesPrepare bool      // runnerd supports prefetching
	asked        time.Time // when the oldest unacknowledged command was sent, or zero
	missed       int       // consecutive checks with an unacknowledged command
}

// helperEventsPerWake limits the records handled before the reactor returns to its socket.
const helperEventsPerWake = 256

// serveSupply receives helper connections from the launcher until it exits.
func (d *Daemon) serveSupply() {
	for {
		name, connection, err := d.supply.Next()
		switch {
		case errors.Is(err, launch.ErrMalformed):
			d.log.printf("launcher socket: %v", err)
			continue
		case errors.Is(err, io.EOF):
			d.log.printf("the launcher is gone: stopping")
			d.stop(nil)
			return
		case err != nil:
			return // closed by us
		}
		d.connect(name, connection)
	}
}

// programEnded forwards a launcher exit notice to the cell.
func (d *Daemon) programEnded(n launch.Notice) {
	notice := cell.ProgramNotice{Program: n.Program, Ends: n.Ends, Window: time.Duration(n.WindowSeconds) * time.Second,
		Ago: time.Duration(n.AgoSeconds) * time.Second, Reason: n.Reason, Down: n.Down}
	d.inbox.post(func() { d.cell.ProgramEnded(d.reactor.Now(), notice) })
}

func (d *Daemon) connect(name string, connection *net.UnixConn) {
	if link := d.links[name]; link != nil {
		go link.Serve(connection)
		return
	}
	if name != "runnerd" {
		d.log.printf("launcher socket: unknown helper %q", name)
		connection.Close()
		return
	}
	link, err := ring.Accept(connection)
	if err != nil {
		d.log.printf("runnerd: %v", err)
		connection.Close()
		return
	}
	d.inbox.post(func() { d.helper.attach(d, link) })
}

func (h *helper) attach(d *Daemon, link *ring.Link) {
	h.detach(d)
	if err := d.reactor.WatchEventfd(link.Notify(), func() { h.drain(d, link) }); err != nil {
		d.log.printf("runnerd: %v", err)
		link.Close()
		return
	}
	descriptors := &ring.Descriptors{}
	h.link, h.sequence, h.descriptors = link, 0, descriptors
	h.takesHost, h.takesCheck, h.takesPrepare, h.asked, h.missed = false, false, false, time.Time{}, 0
	go func() {
		if err := receiveDescriptors(link, descriptors); err != io.EOF {
			d.log.printf("runnerd: connection closed: %v", err)
		}
		d.inbox.post(func() {
			if h.link == link {
				h.detach(d)
			}
		})
	}()
	h.drain(d, link)
}

// receiveDescriptors receives descriptors from runnerd until the link fails, and returns the error.
func receiveDescriptors(link *ring.Link, descriptors *ring.Descriptors) error {
	for {
		tag, file, err := link.ReceiveDescriptor()
		if err == nil {
			err = descriptors.Put(tag, file)
		}
		if err != nil {
			return err
		}
	}
}

func (h *helper) detach(d *Daemon) {
	if h.link == nil {
		return
	}
	d.reactor.Unwatch(h.link.Notify())
	h.link.Close()
	h.descriptors.Close()
	h.link = nil
	d.attachments.helperGone()
	d.blobs.helperGone()
	d.names.detached()
	d.cell.Do(d.reactor.Now(), func() { d.assembly.Orchestrator.HelperGone() })
}

// drain handles pending events from runnerd. A malformed record closes the connection, and the launcher restarts the
// helper.
func (h *helper) drain(d *Daemon, link *ring.Link) {
	if h.link != link {
		return
	}
	if h.buffer == nil {
		h.buffer = make([]byte, ring.RecordMax)
	}
	for range helperEventsPerWake {
		n, ok, err := link.Receive(h.buffer)
		if err == nil && !ok {
			return
		}
		var event runnerpb.Event
		if err == nil {
			err = proto.Unmarshal(h.buffer[:n], &event)
		}
		if err == nil {
			err = h.deliver(d, &event)
		}
		if err != nil {
			d.log.printf("runnerd: connection closed: %v", err)
			h.detach(d)
			return
		}
	}
	d.inbox.post(func() { h.drain(d, link) })
}

const helperProtocol = 1

func (h *helper) deliver(d *Daemon, event *runnerpb.Event) error {
	now := d.reactor.Now()
	h.acknowledged(d, event.Acknowledged)
	switch body := event.Body.(type) {
	case *runnerpb.Event_Hello:
		if body.Hello.Protocol != helperProtocol {
			return fmt.Errorf("protocol %d: want %d; install matching versions", body.Hello.Protocol, helperProtocol)
		}
		d.cell.Do(now, func() { d.assembly.Orchestrator.HelperHello(helloOf(body.Hello)) })
		d.workers.listing()
		h.takesHost, h.takesCheck, h.takesPrepare = body.Hello.TakesHost, body.Hello.TakesCheck, body.Hello.TakesPrepare
		h.tellHost()
	case *runnerpb.Event_Instance:
		actual, err := actualOf(body.Instance)
		if err != nil {
			return err
		}
		d.cell.Do(now, func() { d.assembly.Orchestrator.HelperInstance(actual) })
		d.workers.observe(&actual)
	case *runnerpb.Event_Listing:
		d.cell.Do(now, func() { d.assembly.Orchestrator.HelperListing() })
		d.workers.listed()
	case *runnerpb.Event_Attached:
		if !d.attachments.attached(body.Attached) {
			d.workers.attached(body.Attached)
		}
		d.blobs.attached(body.Attached)
		d.names.attached(body.Attached)
	case *runnerpb.Event_Prepared:
		id, err := idOf(body.Prepared.Id)
		if err != nil {
			return err
		}
		d.cell.Do(now, func() { d.assembly.Orchestrator.HelperPrepared(id, body.Prepared.Error) })
	case *runnerpb.Event_Wanted:
		return d.blobs.wanted(body.Wanted)
	case *runnerpb.Event_Network:
		return d.names.network(h, body.Network)
	}
	return nil
}

func helloOf(hello *runnerpb.Hello) orchestrator.HelperHello {
	var flags uint32
	if hello.RunsProcess {
		flags |= state.FlagProcess
	}
	if hello.RunsOci {
		flags |= state.FlagOCI
	}
	if hello.RunsWasm {
		flags |= state.FlagWasm
	}
	if hello.Forbids&runnerpb.ForbidsOCI != 0 {
		flags |= state.FlagForbidsOCI
	}
	if hello.Forbids&runnerpb.ForbidsWasm != 0 {
		flags |= state.FlagForbidsWasm
	}
	if hello.Forbids&runnerpb.ForbidsProcess != 0 {
		flags |= state.FlagForbidsProcess
	}
	var degradations []string
	var alarms []orchestrator.HelperAlarm
	for _, text := range hello.Degradations {
		if alarm, ok := strings.CutPrefix(text, runnerpb.AlarmPrefix); ok {
			text, hint, _ := strings.Cut(alarm, runnerpb.HintMark)
			alarms = append(alarms, orchestrator.HelperAlarm{Text: text, Hint: hint})
		} else {
			degradations = append(degradations, text)
		}
	}
	return orchestrator.HelperHello{
		Software: hello.Software, Flags: flags, Degradations: degradations, Alarms: alarms, TakesPrepare: hello.TakesPrepare,
		Capacity: state.CellCapacity{
			CPUMillicores: hello.CpuMillicores, MemoryMiB: hello.MemoryMib, DiskMiB: hello.DiskMib,
			InstancesMax: hello.InstancesMax, LimitsEnforced: hello.LimitsEnforced,
		},
	}
}

var errNoIdentity = errors.New("event about an instance without an id")

func idOf(id *runnerpb.InstanceID) (reconcile.InstanceID, error) {
	if id == nil || id.Slot > 0xffff {
		return reconcile.InstanceID{}, errNoIdentity
	}
	return reconcile.InstanceID{KeyHash: id.KeyHash, Slot: uint16(id.Slot), Digest: id.Digest}, nil
}

func actualOf(instance *runnerpb.Instance) (reconcile.Actual, error) {
	id, err := idOf(instance.Id)
	if err != nil {
		return reconcile.Actual{}, err
	}
	actual := reconcile.Actual{
		ID: id, Key: instance.Key, PID: instance.Pid, StartTicks: instance.StartTicks, ExitCode: instance.ExitCode,
		Restarts: instance.Restarts, OOMKills: instance.OomKills, Reason: instance.Reason, Spec: instance.Spec,
		State: reconcile.State(instance.State), NeedsEnvironment: instance.NeedsEnvironment,
	}
	actual.Address, actual.AddressIPv6 = ownAddress(instance.Address), ownAddress(instance.AddressIpv6)
	for _, port := range instance.Ports {
		actual.Ports = append(actual.Ports, uint16(port))
	}
	return actual, nil
}

// Do implements orchestrator.Helper.
func (h *helper) Do(action reconcile.Action) bool {
	if h.link == nil {
		return false
	}
	id := &runnerpb.InstanceID{
		KeyHash: action.ID.KeyHash, Slot: uint32(action.ID.Slot), Digest: action.ID.Digest,
	}
	command := &runnerpb.Command{}
	switch action.Kind {
	case reconcile.Start, reconcile.Check, reconcile.Prepare:
		if action.Kind == reconcile.Check && !h.takesCheck || action.Kind == reconcile.Prepare && !h.takesPrepare {
			return true // an older runnerd, which would start it
		}
		start := &runnerpb.Start{Id: id, Key: action.Key, Spec: action.Spec, Address: h.address, CellId: h.cellID,
			CheckOnly: action.Kind == reconcile.Check, PrepareOnly: action.Kind == reconcile.Prepare}
		if environment := action.Environment; environment != nil {
			for _, v := range environment.Variables {
				start.Environment = append(start.Environment, v.Name+"="+v.Value)
			}
			for _, f := range environment.Files {
				start.Files = append(start.Files, &runnerpb.File{Path: f.Path, Mode: uint32(f.Mode), Content: f.Content})
			}
		}
		command.Body = &runnerpb.Command_Start{Start: start}
	case reconcile.Withdraw:
		if !h.takesPrepare {
			return true
		}
		command.Body = &runnerpb.Command_Stop{Stop: &runnerpb.Stop{Id: id, PreparedOnly: true}}
	case reconcile.Stop:
		command.Body = &runnerpb.Command_Stop{Stop: &runnerpb.Stop{
			Id: id, GraceMilliseconds: uint32(action.Grace.Milliseconds()),
		}}
	default:
		panic(fmt.Sprintf("daemon: unknown action %d", action.Kind))
	}
	return h.command(command)
}

// command sends a command and returns false if the ring is full. The helper must be connected.
func (h *helper) command(command *runnerpb.Command) bool {
	command.Sequence = h.sequence + 1
	record, err := proto.Marshal(command)
	if err != nil || len(record) > ring.RecordMax {
		panic(fmt.Sprintf("daemon: a command of %d bytes does not fit a record: %v", len(record), err))
	}
	if !h.link.Send(record) {
		return false
	}
	h.sequence++
	if h.asked.IsZero() {
		h.asked = time.Now()
	}
	return true
}
