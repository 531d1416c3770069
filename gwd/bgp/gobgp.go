package bgp

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"net/netip"

	api "github.com/osrg/gobgp/v3/api"
	"github.com/osrg/gobgp/v3/pkg/log"
	"github.com/osrg/gobgp/v3/pkg/server"
	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/types/known/anypb"

	"colloid.net/gwd/policy"
)

const (
	holdSeconds = 9
	// receivedMax bounds memory, because gobgp stores even the routes that it rejects.
	receivedMax = 100_000
)

// start returns a server without neighbors that imports and exports only its own routes.
func start(ctx context.Context, c policy.BGP, changed func(*api.WatchEventResponse)) (*server.BgpServer, error) {
	if !c.RouterID.IsValid() {
		return nil, errors.New("the interface has no IPv4 address; set router_id in gwd.policy")
	}
	s := server.NewBgpServer(server.LoggerOption(logger{}))
	go s.Serve()
	own := &api.Policy{Name: "own", Statements: []*api.Statement{{
		Name: "own", Conditions: &api.Conditions{RouteType: api.Conditions_ROUTE_TYPE_LOCAL},
		Actions: &api.Actions{RouteAction: api.RouteAction_ACCEPT},
	}}}
	filter := func(direction api.PolicyDirection) error {
		return s.AddPolicyAssignment(ctx, &api.AddPolicyAssignmentRequest{Assignment: &api.PolicyAssignment{
			Name: "global", Direction: direction, Policies: []*api.Policy{own}, DefaultAction: api.RouteAction_REJECT,
		}})
	}
	if err := errors.Join(
		s.StartBgp(ctx, &api.StartBgpRequest{Global: &api.Global{Asn: c.ASN, RouterId: c.RouterID.String(), ListenPort: -1}}),
		s.AddPolicy(ctx, &api.AddPolicyRequest{Policy: own}),
		filter(api.PolicyDirection_IMPORT), filter(api.PolicyDirection_EXPORT),
		s.WatchEvent(ctx, &api.WatchEventRequest{Peer: &api.WatchEventRequest_Peer{}}, changed),
	); err != nil {
		s.Stop()
		return nil, fmt.Errorf("start BGP: %w", err)
	}
	return s, nil
}

func familyOf(a netip.Addr) *api.Family {
	if a.Is6() {
		return &api.Family{Afi: api.Family_AFI_IP6, Safi: api.Family_SAFI_UNICAST}
	}
	return &api.Family{Afi: api.Family_AFI_IP, Safi: api.Family_SAFI_UNICAST}
}

func peerOf(n policy.Neighbor) *api.Peer {
	return &api.Peer{
		Conf:        &api.PeerConf{NeighborAddress: n.Address.String(), PeerAsn: n.ASN, AuthPassword: n.Password},
		TtlSecurity: &api.TtlSecurity{Enabled: n.TTLSecurity, TtlMin: 255},
		Timers: &api.Timers{Config: &api.TimersConfig{
			ConnectRetry: 2, HoldTime: holdSeconds, KeepaliveInterval: holdSeconds / 3, IdleHoldTimeAfterReset: 1,
		}},
		AfiSafis: []*api.AfiSafi{{
			Config:       &api.AfiSafiConfig{Family: familyOf(n.Address), Enabled: true},
			PrefixLimits: &api.PrefixLimit{Family: familyOf(n.Address), MaxPrefixes: receivedMax},
		}},
	}
}

// pathOf returns a host route. gobgp replaces the unspecified next hop with each session's local address.
func pathOf(a netip.Addr, med uint32) *api.Path {
	pack := func(m proto.Message) *anypb.Any {
		packed, _ := anypb.New(m) // its strings are ASCII
		return packed
	}
	prefix := pack(&api.IPAddressPrefix{Prefix: a.String(), PrefixLen: uint32(a.BitLen())})
	nextHop := pack(&api.NextHopAttribute{NextHop: "0.0.0.0"})
	if a.Is6() {
		nextHop = pack(&api.MpReachNLRIAttribute{Family: familyOf(a), NextHops: []string{"::"}, Nlris: []*anypb.Any{prefix}})
	}
	return &api.Path{
		Family: familyOf(a), Nlri: prefix,
		Pattrs: []*anypb.Any{pack(&api.OriginAttribute{}), nextHop, pack(&api.MultiExitDiscAttribute{Med: med})},
	}
}

// logger passes gobgp's messages to slog.
type logger struct{}

func (logger) Panic(text string, _ log.Fields) { panic("gobgp: " + text) }
func (logger) Fatal(text string, _ log.Fields) { panic("gobgp: " + text) }
func (logger) Error(text string, f log.Fields) { slog.Error("BGP: "+text, "details", f) }
func (logger) Warn(text string, f log.Fields)  { slog.Warn("BGP: "+text, "details", f) }
func (logger) Info(text string, f log.Fields)  { slog.Info("BGP: "+text, "details", f) }
func (logger) Debug(string, log.Fields)        {}
func (logger) SetLevel(log.LogLevel)           {}
func (logger) GetLevel() log.LogLevel          { return log.InfoLevel }
