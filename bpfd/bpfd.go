// Package bpfd is the helper that programs the host's network for the cluster: the tunnel to the other cells, service
// addresses and isolation between networks.
//
// meshd sends the complete desired state, and bpfd applies the part that host policy admits. The result lives in the
// kernel and in the WireGuard worker, so traffic continues while bpfd or meshd is down.
package bpfd

import (
	"errors"
	"fmt"
	"os"
	"slices"

	"google.golang.org/protobuf/proto"

	"colloid.net/bpfd/policy"
	"colloid.net/bpfd/tunnel"
	"colloid.net/internal/helper"
	"colloid.net/internal/hostnet"
	"colloid.net/internal/machineid"
	"colloid.net/internal/policyfile"
	"colloid.net/internal/version"
	"colloid.net/ipc/api"
	"colloid.net/ipc/bpfpb"
)

const (
	networkSizeMax  = 16 << 20
	trafficPerEvent = 2000
)

// Daemon implements helper.Handler.
type Daemon struct {
	policy  *policyfile.File[policy.Policy]
	network *network

	session         *helper.Session
	chunks          []byte      // of an incomplete Network
	reported        *bpfpb.Host // to this session
	reportedVIPs    *bpfpb.Balancer
	reportedTraffic map[string]*bpfpb.PortTraffic
}

// New restores the last admitted configuration. tun is an open /dev/net/tun, or nil.
func New(p *helper.Process, tun *os.File) (*Daemon, error) {
	// The saved configuration has the original host's subnet and addresses.
	if err := machineid.SetAsideIfCopied(p.Directory, tunnel.KeyFile, savedFile); err != nil {
		return nil, err
	}

	t, err := tunnel.Open(p.Directory, tun)
	if err != nil {
		return nil, fmt.Errorf("load the WireGuard key: %w", err)
	}

	d := &Daemon{policy: policyfile.Open(p.Policy, policy.Parse)}
	d.network = &network{process: p, policy: d.policy, tunnel: t, resume: d.applyAudited}
	d.network.balancer.Directory = p.Directory
	d.network.balancer.Writer = &p.Writer
	d.network.restore()
	return d, nil
}

// Cleanup removes the interface and the rules of the bpfd with this state directory, which must not be running.
func Cleanup(directory string) error {
	t, _ := tunnel.Open(directory, nil) // the key is not needed
	return (&network{tunnel: t}).remove()
}

// SaveFlows stores the VIP flow table for the next bpfd. Call it after helper.Serve has returned.
func (d *Daemon) SaveFlows() { d.network.balancer.SaveFlows() }

// WatchRouting repairs the routing rules as soon as they change. No repair runs after stop has returned.
func (d *Daemon) WatchRouting() (stop func()) {
	n := d.network
	isStopped := false
	repair := func() {
		if !isStopped && n.rules != nil {
			n.host.Rescan()
			_ = n.ensureHost() // Tick tries again, and reports the error
		}
	}

	stopWatching := hostnet.WatchRules(func() { n.process.Do(repair) })
	return func() {
		stopWatching()
		n.process.Do(func() { isStopped = true })
	}
}

// InUse reports whether the cluster has workloads, in which case the interface and the worker must outlive bpfd.
func (d *Daemon) InUse() bool { return len(d.network.admitted.GetServices()) > 0 }

// Connected implements helper.Handler.
func (d *Daemon) Connected(s *helper.Session) {
	d.session, d.chunks, d.reported, d.network.traffic = s, nil, nil, nil
	d.reportedVIPs, d.reportedTraffic = nil, nil
	d.report()
}

// Disconnected implements helper.Handler.
func (d *Daemon) Disconnected(*helper.Session, error) { d.session = nil }

// Handle implements helper.Handler.
func (d *Daemon) Handle(s *helper.Session, command *bpfpb.Command) error {
	chunk := command.GetNetwork()
	if chunk == nil {
		return errors.New("unknown command")
	}
	d.chunks = append(d.chunks, chunk.Data...)
	if len(d.chunks) > networkSizeMax {
		return fmt.Errorf("the network configuration exceeds %d bytes", networkSizeMax)
	}
	if !chunk.Last {
		return nil
	}

	desired := new(bpfpb.Network)
	if err := proto.Unmarshal(d.chunks, desired); err != nil {
		return err
	}

	d.chunks, d.network.desired, d.network.source = nil, desired, s.Source()
	d.network.reconcile()
	d.report()
	return nil
}

// applyAudited applies what has waited for its audit entry. Without a session bpfd may be stopping, so that is left to Tick.
func (d *Daemon) applyAudited() {
	if d.session != nil && len(d.network.unaudited) > 0 {
		d.network.reconcile()
		d.report()
	}
}

// Tick implements helper.Handler.
func (d *Daemon) Tick() {
	changed := d.policy.Refresh()
	for peers := range slices.Chunk(d.network.tick(changed), trafficPerEvent) {
		if !d.session.Send(&bpfpb.Event{Body: &bpfpb.Event_Traffic{Traffic: &bpfpb.Traffic{Peers: peers}}}) {
			d.network.traffic = nil // report every peer next time
		}
	}
	d.report()
}

func (d *Daemon) report() {
	host := d.network.describe()
	host.Version = version.String()
	if err := d.policy.Err(); err != nil {
		host.Alarms = append(host.Alarms, alarm(api.AlarmPolicyInvalid, api.Critical, err, policyfile.Hint))
	}
	if !proto.Equal(host, d.reported) && d.session.Send(&bpfpb.Event{Body: &bpfpb.Event_Host{Host: host}}) {
		d.reported = host
	}
	if d.network.desired == nil {
		return // the previous bpfd's rules still forward, and an empty report would make meshd give up its VIPs
	}

	counters := d.network.balancer.Counters()
	vips := d.network.describeVIPs(counters)
	if !proto.Equal(vips, d.reportedVIPs) && d.session.Send(&bpfpb.Event{Body: &bpfpb.Event_Balancer{Balancer: vips}}) {
		d.reportedVIPs = vips
	}

	reported := map[string]*bpfpb.PortTraffic{}
	for port, cells := range counters.Traffic {
		t := describeTraffic(port, cells)
		if proto.Equal(t, d.reportedTraffic[t.Port]) || d.session.Send(&bpfpb.Event{Body: &bpfpb.Event_Port{Port: t}}) {
			reported[t.Port] = t
		}
	}

	d.reportedTraffic = reported
}

// alarm truncates the text and makes it valid UTF-8, so that an event can always be sent.
func alarm(code api.AlarmCode, severity api.Severity, err error, hint string) *bpfpb.Alarm {
	text := string([]rune(fmt.Sprintf("bpfd: %.400v", err)))
	return &bpfpb.Alarm{Code: string(code), Critical: severity == api.Critical, Text: text, Hint: hint}
}
