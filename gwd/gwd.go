// Package gwd is the helper that attracts the traffic of VIPs to this host. bpfd forwards it.
//
// meshd elects a gateway for each VIP and renews a lease on it several times a second. When the lease expires, gwd lets
// any other gateway take the address, but keeps announcing it for a while: restarting meshd on the only gateway must
// not take a site down.
package gwd

import (
	"cmp"
	"errors"
	"fmt"
	"log/slog"
	"maps"
	"net/netip"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"time"

	"google.golang.org/protobuf/proto"

	"colloid.net/gwd/bgp"
	"colloid.net/gwd/neighbor"
	"colloid.net/gwd/policy"
	"colloid.net/internal/audit"
	"colloid.net/internal/background"
	"colloid.net/internal/helper"
	"colloid.net/internal/policyfile"
	"colloid.net/internal/safepath"
	"colloid.net/internal/version"
	"colloid.net/ipc/gwpb"
	"colloid.net/ipc/vippool"
)

const (
	orphanTime      = time.Minute // how long an address that no other gateway takes outlives its lease
	handoverTimeout = 2 * time.Second
	admittedFile    = "admitted"
)

var errReserved = errors.New("it is already in use as this host's own, network or broadcast address")

// vip is an address in meshd's lease.
type vip struct {
	request *gwpb.VIP // untrusted
	state   *gwpb.State
	verdict string          // last decision written to the audit log
	audited <-chan struct{} // closed once the present claim is in that log

	claim  *neighbor.Claim
	socket *neighbor.Socket // the socket that claim uses
	group  *os.File
}

// mayClaim reports whether meshd asks for the address, and that request is in the audit log.
func (v *vip) mayClaim() bool {
	select {
	case <-v.audited:
		return v.request.Claim
	default:
		return false
	}
}

// Daemon implements helper.Handler.
type Daemon struct {
	process  *helper.Process
	policy   *policyfile.File[policy.Policy]
	uplinks  map[string]uplink
	vips     map[netip.Addr]*vip
	hooks    map[netip.Addr]*hookState
	admitted []string // addresses that stay allowed while the policy file is unusable
	speaker  bgp.Speaker
	routerID netip.Addr // the default, kept so that an address change resets no session

	session  *helper.Session
	source   audit.Source
	reported *gwpb.Report

	timer            *time.Timer
	renewed, updated time.Time
	stopping         bool
}

// New returns a daemon that holds no address.
func New(p *helper.Process) *Daemon {
	saved, _ := os.ReadFile(filepath.Join(p.Directory, admittedFile))
	d := &Daemon{
		process: p, policy: policyfile.Open(p.Policy, policy.Parse), admitted: strings.Fields(string(saved)),
		uplinks: map[string]uplink{}, vips: map[netip.Addr]*vip{}, hooks: map[netip.Addr]*hookState{},
	}
	d.timer = time.AfterFunc(time.Hour, func() { p.Do(d.update) })
	d.scan()
	return d
}

// Release asks the other gateways to take over, and waits briefly until they have.
func (d *Daemon) Release() {
	deadline := time.Now().Add(handoverTimeout)
	for held := true; held && time.Now().Before(deadline); time.Sleep(neighbor.ProbeInterval) {
		d.process.Do(func() {
			d.stopping = true
			d.update()
			held = slices.ContainsFunc(d.describe().Vips, (*gwpb.State).GetHeld)
		})
	}
}

// Connected implements helper.Handler.
func (d *Daemon) Connected(s *helper.Session) {
	d.session, d.reported = s, nil
	d.Tick() // meshd may have connected because the policy has just changed
}

// IsIdle reports whether the daemon may exit until its policy changes.
func (d *Daemon) IsIdle() bool { return len(d.hooks) == 0 && d.describe().IsIdle() }

// Disconnected implements helper.Handler.
func (d *Daemon) Disconnected(*helper.Session, error) { d.session = nil }

// Tick implements helper.Handler.
func (d *Daemon) Tick() {
	d.policy.Refresh()
	d.scan()
	d.update()
}

// Handle implements helper.Handler.
func (d *Daemon) Handle(s *helper.Session, command *gwpb.Command) error {
	d.source = s.Source()
	return d.renew(command.Lease)
}

func (d *Daemon) renew(lease *gwpb.Lease) error {
	if lease == nil || len(lease.Vips) > vippool.PortsMax {
		return fmt.Errorf("expected a lease of at most %d VIPs", vippool.PortsMax)
	}

	requests := map[netip.Addr]*gwpb.VIP{}
	for _, request := range lease.Vips {
		address, err := netip.ParseAddr(request.Address)
		if err != nil || address.Zone() != "" {
			return fmt.Errorf("invalid VIP %.50q", request.Address)
		}
		requests[address] = request
	}

	for address, v := range d.vips {
		if r := requests[address]; r == nil || r.Check != v.request.Check {
			v.dropClaim()
			delete(d.vips, address)
		}
	}

	d.scan()
	var admitted []string
	for address, request := range requests {
		if d.vips[address] == nil {
			d.vips[address] = new(vip)
		}
		d.vips[address].request = request
		if d.admit(address) == nil {
			admitted = append(admitted, address.String())
		}
	}

	// An unusable policy could not admit an address again, so none is forgotten meanwhile.
	slices.Sort(admitted)
	if d.policy.Err() == nil && !slices.Equal(admitted, d.admitted) {
		d.save(admitted)
	}

	d.renewed, d.reported = time.Now(), nil
	d.update()
	return nil
}

func (d *Daemon) save(admitted []string) {
	d.admitted = admitted
	path := filepath.Join(d.process.Directory, admittedFile)
	d.process.Writer.Put(path, func() error {
		return safepath.WriteFileUnsynced(path, []byte(strings.Join(admitted, "\n")), 0o600)
	})
}

// admit is the trust boundary: nothing is sent for an address that it refuses.
func (d *Daemon) admit(address netip.Addr) error {
	switch {
	case !d.policy.Policy().Contains(address):
		return errors.New("it is outside the pools in gwd.policy")
	case d.reserved(address):
		return errReserved
	case d.policy.Err() != nil && !slices.Contains(d.admitted, address.String()):
		return errors.New("gwd.policy is unusable")
	}

	return nil
}

// stalled reports whether the process was paused for so long that another gateway may have taken over.
func (d *Daemon) stalled(now time.Time) bool { return now.Sub(d.updated) > gwpb.LeaseTime }

func (d *Daemon) update() {
	now, routes := time.Now(), bgp.Routes{}
	for address, v := range d.vips {
		if age := now.Sub(d.renewed); age > gwpb.LeaseTime {
			v.request.Weak, v.request.Check = true, false
			v.request.Claim = v.request.Claim && v.state.GetHeld() && age < orphanTime
		}

		state := &gwpb.State{Address: address.String(), Term: v.request.Term}
		err := d.admit(address)
		d.audit(address, v, err)
		admitted := err == nil
		if v.request.Check {
			err = d.check(now, address, v, state, admitted)
		} else if admitted {
			err = d.announce(now, address, v, state, routes)
		}

		if err != nil {
			state.Problem = clip(err, 120)
		}

		claimsOnLink := state.L2 && v.request.Claim
		needsClaim := v.request.Check || claimsOnLink
		if !admitted || !needsClaim {
			v.dropClaim()
		}
		if state.Held != v.state.GetHeld() {
			slog.Info("VIP ownership changed", "address", address, "held", state.Held, "problem", state.Problem)
		}

		v.state = state
		checking := v.request.Check && !state.Checked
		if v.request.Claim || checking {
			d.timer.Reset(neighbor.ProbeInterval)
		}
	}

	d.releaseHooks(now)
	d.updated = now
	d.configureBGP(routes)
	if report := d.describe(); !proto.Equal(report, d.reported) && d.session.Send(&gwpb.Event{Report: report}) {
		d.reported = report
	}
}

func (d *Daemon) audit(address netip.Addr, v *vip, refusal error) {
	verdict := fmt.Sprint(refusal, v.request.Claim)
	if verdict == v.verdict {
		return
	}

	v.verdict = verdict
	if refusal != nil {
		d.process.Audit.Denied(d.source, "claim "+address.String(), refusal.Error())
	} else if v.request.Claim {
		d.process.Audit.Record(d.source, "claim "+address.String(), "allowed")
		v.audited = d.process.Writer.Flushed()
		d.process.Writer.Add(func() { d.timer.Reset(0) })
	}
}

// check probes an address without claiming it. It returns an error only if the address is in use.
func (d *Daemon) check(now time.Time, address netip.Addr, v *vip, state *gwpb.State, admitted bool) error {
	socket, source, err := d.segment(address)
	state.Checked = true
	if d.reserved(address) {
		return errReserved
	} else if err != nil || !admitted {
		return nil
	}

	if v.socket != socket {
		v.socket, v.claim = socket, &neighbor.Claim{Address: address, Source: source, Send: socket.Send, CheckOnly: true}
	}

	v.claim.Tick(now)
	state.Checked = v.claim.Checked(now)
	return v.conflict()
}

func (d *Daemon) announce(now time.Time, address netip.Addr, v *vip, state *gwpb.State, routes bgp.Routes) (err error) {
	// A host that cannot record a claim keeps the addresses that it has, and leaves the others to another gateway.
	if err := d.process.Writer.Stalled(background.AlarmAfter); err != nil && !v.mayClaim() {
		return err
	}

	if v.request.L2 {
		err = d.announceL2(now, address, v, state)
	}
	if v.request.L3 {
		err = cmp.Or(err, d.announceL3(address, v, state, routes))
	}
	if v.request.Hook {
		err = cmp.Or(err, d.announceHook(now, address, v, state))
	}

	return err
}

func (d *Daemon) announceL2(now time.Time, address netip.Addr, v *vip, state *gwpb.State) error {
	socket, source, err := d.segment(address)
	state.L2 = err == nil
	if err != nil || !v.mayClaim() {
		return err
	}

	if v.socket != socket {
		v.dropClaim()
		if address.Is6() {
			v.group, err = socket.Join(address)
			if err != nil {
				state.L2 = false
				return err
			}
		}
		v.socket, v.claim = socket, &neighbor.Claim{Address: address, Send: socket.Send}
	}

	if d.stalled(now) {
		v.claim.Restart()
	} else if state.Term != v.state.GetTerm() {
		v.claim.Announce()
	}

	v.claim.Source, v.claim.Weak = source, v.request.Weak
	v.claim.Tick(now)
	state.Held = v.claim.Held
	return v.conflict()
}

func (v *vip) conflict() error {
	if v.claim.Rival != (neighbor.MAC{}) {
		return fmt.Errorf("it is already in use by %s", v.claim.Rival)
	}
	return nil
}

func (v *vip) dropClaim() {
	v.group.Close()
	v.claim, v.socket, v.group = nil, nil, nil
}

func (d *Daemon) receive(socket *neighbor.Socket, m neighbor.Message) {
	d.process.Do(func() {
		now := time.Now()
		for _, address := range []netip.Addr{m.Sender, m.Target} {
			v := d.vips[address]
			if v == nil || v.socket != socket {
				continue
			}
			if !v.claim.Held || !d.stalled(now) {
				v.claim.Receive(now, m)
			}
		}
	})
}

func (d *Daemon) describe() *gwpb.Report {
	report := &gwpb.Report{Version: version.String(), Stopping: d.stopping, Sessions: d.describeSessions()}
	for _, pool := range d.policy.Policy().Pools {
		report.Pools = append(report.Pools, pool.String())
	}

	for _, address := range slices.SortedFunc(maps.Keys(d.vips), netip.Addr.Compare) {
		report.Vips = append(report.Vips, d.vips[address].state)
	}

	if err := d.policy.Err(); err != nil {
		report.PolicyError = clip(err, 400)
	}

	return report
}

// clip returns at most size bytes of valid UTF-8, so that a report can always be sent.
func clip(err error, size int) string {
	text := err.Error()
	return strings.ToValidUTF8(text[:min(len(text), size)], "")
}
