// Package runnerclient translates between runnerd's messages and the orchestrator.
package runnerclient

import (
	"crypto/sha256"
	"errors"
	"fmt"
	"net/netip"
	"os"
	"strings"
	"time"

	"google.golang.org/protobuf/proto"

	"colloid.net/internal/trust"
	"colloid.net/ipc/api"
	"colloid.net/ipc/runnerpb"
	"colloid.net/meshd/controller"
	"colloid.net/meshd/daemon/helpers/helperlink"
	"colloid.net/meshd/mesh/wire"
	"colloid.net/meshd/store/schema"
	"colloid.net/meshd/workloads"
	"colloid.net/meshd/workloads/runstate"
)

// Name is the name of the helper.
const Name = "runnerd"

// Protocol is the version that runnerd's Hello must carry.
const Protocol = 1

// Observers receive runnerd's events after the orchestrator. All are required. An error closes the connection.
type Observers struct {
	BeginListing, EndListing func()
	Instance                 func(*runstate.Actual)
	BlobRequest              func(*runnerpb.BlobRequest) error
	Network                  func(*runnerpb.Network) error
	Disconnected             func()

	Hello       func()
	KeptImages  func(*runnerpb.KeptImages) error
	Fetches     func(map[[32]byte]schema.Fetch)
	ImagesInUse func() (needed map[[32]byte]bool, known bool)
}

// Client is meshd's client of runnerd. Its methods must be called on the event loop.
type Client struct {
	MeshPort uint16 // meshd's UDP port
	// TrustStore returns the statements in effect, and DigestKey the key of a workload's environment digests. Both may be nil.
	TrustStore func() (*trust.Store, uint64)
	DigestKey  func(workload string) []byte

	statements []*trust.Statement // not sent yet

	unsent []byte // rest of an encoded Start that is being sent in fragments

	publication       []*runnerpb.Publish
	publicationSent   int    // number of its parts
	serial, published uint64 // of that publication, and of the one that runnerd has confirmed
	isReporting       bool   // runnerd is connected, and has sent published

	link         *helperlink.Link
	orchestrator *workloads.Orchestrator
	observers    Observers
	cellID       uint64
	address      []byte
	addressSent  bool
}

// New returns the client of a cell. Call Bind before the link connects.
func New(link *helperlink.Link, self wire.CellID, address netip.Addr) *Client {
	return &Client{link: link, cellID: uint64(self), address: address.AsSlice()}
}

// Bind sets the receivers of runnerd's events.
func (c *Client) Bind(o *workloads.Orchestrator, observers Observers) {
	c.orchestrator, c.observers = o, observers
	helperlink.Bind(c.link, "workloads", c)
}

// SetAddress sets the address at which this host's instances are reached.
func (c *Client) SetAddress(address netip.Addr) {
	c.address, c.addressSent = address.AsSlice(), false
	c.Retry()
}

// SetUnresponsive passes the result of the link's heartbeats to the orchestrator.
func (c *Client) SetUnresponsive(unresponsive bool) {
	if unresponsive {
		c.orchestrator.HelperSilent(helperlink.UnresponsiveAfter)
	} else {
		c.orchestrator.HelperAnswers()
	}
}

// Send sends a command; see helperlink.Link.Send.
func (c *Client) Send(command *runnerpb.Command) bool { return c.link.Send(command) }

// Attach requests a descriptor; see helperlink.Link.RequestFD.
func (c *Client) Attach(request *runnerpb.Attach, done func(*os.File, error)) (cancel func()) {
	return c.link.RequestFD(func(tag uint64) proto.Message {
		request.Channel = tag
		return &runnerpb.Command{Body: &runnerpb.Command_Attach{Attach: request}}
	}, done)
}

// Connected implements helperlink.Client.
func (c *Client) Connected() {
	c.addressSent = false
	c.publicationSent = 0
	c.Retry()
}

// Retry implements helperlink.Client. The orchestrator repeats its own commands.
func (c *Client) Retry() {
	c.sendStatements()
	c.sendFragments()
	c.sendPublication()
	if !c.addressSent {
		host := &runnerpb.Host{Address: c.address, Port: uint32(c.MeshPort)}
		c.addressSent = c.Send(&runnerpb.Command{Body: &runnerpb.Command_Host{Host: host}})
	}
}

// Disconnected implements helperlink.Client.
func (c *Client) Disconnected() {
	c.unsent, c.statements = nil, nil
	c.isReporting = false
	c.observers.Disconnected()
	c.orchestrator.HelperGone()
}

// Event implements helperlink.Client.
func (c *Client) Event(event *runnerpb.Event) error {
	switch body := event.Body.(type) {
	case *runnerpb.Event_Hello:
		if body.Hello.Protocol != Protocol {
			return fmt.Errorf("protocol %d: want %d; install matching versions", body.Hello.Protocol, Protocol)
		}
		c.resendStatements()
		c.orchestrator.HelperHello(helloOf(body.Hello))
		c.observers.Hello()
		c.observers.BeginListing()
	case *runnerpb.Event_Instance:
		actual, err := actualOf(body.Instance)
		if err != nil {
			return err
		}
		c.orchestrator.HelperInstance(actual)
		c.observers.Instance(&actual)
	case *runnerpb.Event_Listing:
		c.orchestrator.HelperListing()
		c.observers.EndListing()
		c.link.MarkReady()
	case *runnerpb.Event_Attached:
		if body.Attached.Error != "" {
			c.link.RejectFD(body.Attached.Channel, errors.New(body.Attached.Error))
		}
	case *runnerpb.Event_Prepared:
		id, err := idOf(body.Prepared.Id)
		if err != nil {
			return err
		}
		c.orchestrator.HelperPrepared(id, body.Prepared.Error)
	case *runnerpb.Event_PortAnswers:
		return c.takeAnswers(body.PortAnswers)
	case *runnerpb.Event_Fetches:
		fetches := fetchesOf(body.Fetches)
		c.orchestrator.HelperFetches(fetches)
		c.observers.Fetches(fetches)
	case *runnerpb.Event_BlobRequest:
		return c.observers.BlobRequest(body.BlobRequest)
	case *runnerpb.Event_Network:
		c.published, c.isReporting = body.Network.Published, true
		return c.observers.Network(body.Network)
	case *runnerpb.Event_KeptImages:
		return c.observers.KeptImages(body.KeptImages)
	case *runnerpb.Event_ImageQuery:
		return c.answerImages(body.ImageQuery)
	}

	return nil
}

// KeepImages sends the list of pushed images to keep, and reports whether it could.
func (c *Client) KeepImages(list *runnerpb.KeepImages) bool {
	return len(c.unsent) == 0 && c.Send(&runnerpb.Command{Body: &runnerpb.Command_KeepImages{KeepImages: list}})
}

// answerImages tells runnerd which images the cluster needs. If the answer is lost, runnerd removes nothing and asks again.
func (c *Client) answerImages(query *runnerpb.ImageQuery) error {
	if len(query.Digests) > runnerpb.ImageQueryMax {
		return fmt.Errorf("a query for %d images: want at most %d", len(query.Digests), runnerpb.ImageQueryMax)
	}

	needed, known := c.observers.ImagesInUse()
	if !known || len(c.unsent) > 0 {
		return nil
	}

	answer := &runnerpb.ImageUses{Number: query.Number}
	for _, digest := range query.Digests {
		if len(digest) != sha256.Size {
			return fmt.Errorf("an image digest of %d bytes: want %d", len(digest), sha256.Size)
		}

		use := runnerpb.ImageUse_IMAGE_UNUSED
		if isNeeded, isNamed := needed[[sha256.Size]byte(digest)]; isNeeded {
			use = runnerpb.ImageUse_IMAGE_NEEDED
		} else if isNamed {
			use = runnerpb.ImageUse_IMAGE_IN_HISTORY
		}

		answer.Uses = append(answer.Uses, use)
	}

	c.Send(&runnerpb.Command{Body: &runnerpb.Command_ImageUses{ImageUses: answer}})
	return nil
}

func helloOf(hello *runnerpb.Hello) workloads.HelperHello {
	var flags uint32
	if hello.RunsProcess {
		flags |= schema.FlagProcess
	}
	if hello.RunsOci {
		flags |= schema.FlagOCI
	}
	if hello.RunsWasm {
		flags |= schema.FlagWasm
	}

	if hello.Forbids&runnerpb.ForbidsOCI != 0 {
		flags |= schema.FlagForbidsOCI
	}
	if hello.Forbids&runnerpb.ForbidsWasm != 0 {
		flags |= schema.FlagForbidsWasm
	}
	if hello.Forbids&runnerpb.ForbidsProcess != 0 {
		flags |= schema.FlagForbidsProcess
	}
	if hello.ClusterPorts {
		flags |= schema.FlagClusterPorts
	}

	var alarms []api.Alarm
	for _, reported := range hello.Alarms {
		alarm := controller.HelperAlarm(reported).ForItem(reported.Item)
		alarm.Text = "runnerd: " + alarm.Text
		if alarm.Code == api.AlarmProcessOutdated { // every upgrade causes it
			alarm.Severity = api.Info
		}
		if reported.Workload != "" {
			alarm = alarm.Affecting(reported.Workload)
		}
		alarms = append(alarms, alarm)

		if alarm.Code == api.AlarmDiskFull {
			flags |= schema.FlagDiskFull
		}
	}

	return workloads.HelperHello{
		Software: hello.Software, Flags: flags, Degradations: hello.Degradations, Alarms: alarms,
		Capacity: capacityOf(hello),
	}
}

// capacityOf returns the host's capacity as the other cells will read it, so that all cells place workloads alike.
func capacityOf(hello *runnerpb.Hello) schema.CellCapacity {
	encoded := schema.AppendCellCapacity(nil, schema.CellCapacity{
		CPUMillicores: hello.CpuMillicores, MemoryMiB: hello.MemoryMib, DiskMiB: hello.DiskMib,
		InstancesMax: hello.InstancesMax, LimitsEnforced: hello.LimitsEnforced,
		Shares:    strings.Join(hello.Shares, "\n"),
		Devices:   strings.Join(hello.Devices, " "),
		Addresses: strings.Join(hello.Addresses, " "),
	})

	capacity, _ := schema.ParseCellCapacity(encoded) // the encoder omits whatever is invalid
	return capacity
}

var errNoIdentity = errors.New("instance event has no instance ID")

func idOf(id *runnerpb.InstanceID) (runstate.InstanceID, error) {
	if id == nil || id.Slot > 0xffff {
		return runstate.InstanceID{}, errNoIdentity
	}
	return runstate.InstanceID{KeyHash: id.KeyHash, Slot: uint16(id.Slot), Digest: id.Digest}, nil
}

func actualOf(instance *runnerpb.Instance) (runstate.Actual, error) {
	id, err := idOf(instance.Id)
	if err != nil {
		return runstate.Actual{}, err
	}

	actual := runstate.Actual{
		ID: id, Key: instance.Key, PID: instance.Pid, StartTicks: instance.StartTicks, ExitCode: instance.ExitCode,
		Restarts: instance.Restarts, OOMKills: instance.OomKills, Reason: instance.Reason, Spec: instance.Spec,
		Started: uint32(instance.StartedUnixSeconds),
		State:   runstate.State(instance.State), NeedsEnvironment: instance.NeedsEnvironment, AwaitsData: instance.AwaitsData,
		AwaitsWithdrawal: instance.AwaitsWithdrawal, ImageStartTime: time.Duration(instance.ImageStartSeconds) * time.Second,
		Fetching: instance.Fetching,
		Edit:     instance.Edit, EditError: instance.EditError, TakesNoEdits: instance.TakesNoEdits,
		OldProgram: string(schema.Printable(instance.OldProgram, 200)),
	}

	actual.Address, actual.AddressIPv6 = ownAddress(instance.Address), ownAddress(instance.AddressIpv6)
	for _, port := range instance.Ports {
		actual.Ports = append(actual.Ports, uint16(port))
	}
	for _, port := range instance.ImagePorts[:min(len(instance.ImagePorts), runnerpb.CheckedPortsMax)] {
		actual.ImagePorts = append(actual.ImagePorts, uint16(port))
	}

	return actual, nil
}

// Do implements workloads.Helper.
func (c *Client) Do(action runstate.Action) bool {
	if !c.link.Connected() || len(c.unsent)+len(c.statements) > 0 {
		return false
	}

	id := &runnerpb.InstanceID{
		KeyHash: action.ID.KeyHash, Slot: uint32(action.ID.Slot), Digest: action.ID.Digest,
	}
	command := &runnerpb.Command{}

	switch action.Kind {
	case runstate.Start, runstate.Prepare:
		start := &runnerpb.Start{Id: id, Key: action.Key, Spec: action.Spec, Address: c.address, CellId: c.cellID,
			PrepareOnly: action.Kind == runstate.Prepare, StartsSoon: action.StartsSoon, ResetBackoff: action.ResetBackoff,
			RunsOnce: action.RunsOnce, RanElsewhereUnixSeconds: action.RanElsewhere}
		for _, port := range action.RoutePorts {
			start.RoutePorts = append(start.RoutePorts, uint32(port))
		}

		if environment := action.Environment; environment != nil {
			start.Launch = environment.Launch
			if c.DigestKey != nil {
				start.DigestKey = c.DigestKey(schema.WorkloadName(action.Key))
			}

			for _, v := range environment.Variables {
				start.Environment = append(start.Environment, v.Name+"="+v.Value.Reveal())
			}

			for _, f := range environment.Files {
				start.Files = append(start.Files, &runnerpb.File{Path: f.Path, Mode: uint32(f.Mode), Content: f.Content,
					Owner: f.Owner})
			}
		}

		if proto.Size(start) > fragmentSize {
			var err error
			c.unsent, err = proto.Marshal(start)
			if err != nil {
				c.unsent = nil
			}
			c.sendFragments()
			return err == nil
		}

		command.Body = &runnerpb.Command_Start{Start: start}
	case runstate.CheckPorts:
		command.Body = checkPortsOf(id, action)
	case runstate.Withdraw:
		command.Body = &runnerpb.Command_Stop{Stop: &runnerpb.Stop{Id: id, PreparedOnly: true}}
	case runstate.Stop:
		command.Body = &runnerpb.Command_Stop{Stop: &runnerpb.Stop{
			Id: id, GraceMilliseconds: uint32(action.Grace.Milliseconds()),
		}}
	default:
		panic(fmt.Sprintf("runnerclient: unknown action %d", action.Kind))
	}

	return c.Send(command)
}

// ownAddress decodes an instance address from runnerd. An invalid one means that the instance uses the cell's.
func ownAddress(raw []byte) netip.Addr {
	a, ok := netip.AddrFromSlice(raw)
	special := a.IsUnspecified() || a.IsMulticast() || a.IsLoopback()
	if !ok || special {
		return netip.Addr{}
	}
	return a.Unmap()
}

const fragmentSize = 32 << 10

// sendFragments sends until the ring is full. Retry continues.
func (c *Client) sendFragments() {
	for len(c.unsent) > 0 {
		n := min(len(c.unsent), fragmentSize)
		fragment := &runnerpb.StartFragment{Data: c.unsent[:n], Last: n == len(c.unsent)}
		if !c.Send(&runnerpb.Command{Body: &runnerpb.Command_StartFragment{StartFragment: fragment}}) {
			return
		}
		c.unsent = c.unsent[n:]
	}

	c.unsent = nil
}

func fetchesOf(m *runnerpb.Fetches) map[[32]byte]schema.Fetch {
	fetches := map[[32]byte]schema.Fetch{}
	for _, f := range m.GetFetches() {
		var digest [32]byte
		copy(digest[:], f.Digest) // an invalid one matches no image
		fetches[digest] = schema.Fetch{Bytes: f.Bytes, Total: f.Total, Work: m.Work}
	}
	return fetches
}
