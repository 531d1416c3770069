package bgp

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"net/netip"
	"time"

	"github.com/osrg/gobgp/v4/api"
	"github.com/osrg/gobgp/v4/pkg/apiutil"
	packet "github.com/osrg/gobgp/v4/pkg/packet/bgp"
	"github.com/osrg/gobgp/v4/pkg/server"

	"colloid.net/gwd/policy"
)

const (
	holdSeconds = 9
	// bfdMultiplier is the number of lost BFD packets after which the router gives up on this host.
	bfdMultiplier = 3
	// receivedMax bounds memory, because gobgp stores even the routes that it rejects.
	receivedMax = 100_000
)

// start returns a server without neighbors that imports and exports only its own routes.
func start(ctx context.Context, c policy.BGP, changed func(*apiutil.WatchEventMessage_PeerEvent, time.Time)) (*server.BgpServer, error) {
	if !c.RouterID.IsValid() {
		return nil, errors.New("the interface has no IPv4 address; run `colloid cluster policy add gwd 'router_id ADDRESS' --host HOST`")
	}

	s := server.NewBgpServer(server.LoggerOption(slog.With("protocol", "BGP"), new(slog.LevelVar)))
	go s.Serve()

	err := setUp(ctx, s, c)
	if err == nil {
		err = s.WatchEvent(ctx, server.WatchEventMessageCallbacks{OnPeerUpdate: changed}, server.WatchPeer())
	}
	if err != nil {
		s.Stop()
		return nil, fmt.Errorf("start BGP: %w", err)
	}

	return s, nil
}

func setUp(ctx context.Context, s *server.BgpServer, c policy.BGP) error {
	global := &api.Global{Asn: c.ASN, RouterId: c.RouterID.String(), ListenPort: -1}
	if err := s.StartBgp(ctx, &api.StartBgpRequest{Global: global}); err != nil {
		return err
	}

	own := &api.Policy{Name: "own", Statements: []*api.Statement{{
		Name: "own", Conditions: &api.Conditions{RouteType: api.Conditions_ROUTE_TYPE_LOCAL},
		Actions: &api.Actions{RouteAction: api.RouteAction_ROUTE_ACTION_ACCEPT},
	}}}
	if err := s.AddPolicy(ctx, &api.AddPolicyRequest{Policy: own}); err != nil {
		return err
	}

	filter := func(direction api.PolicyDirection) error {
		return s.AddPolicyAssignment(ctx, &api.AddPolicyAssignmentRequest{Assignment: &api.PolicyAssignment{
			Name: "global", Direction: direction, Policies: []*api.Policy{own}, DefaultAction: api.RouteAction_ROUTE_ACTION_REJECT,
		}})
	}
	return errors.Join(filter(api.PolicyDirection_POLICY_DIRECTION_IMPORT), filter(api.PolicyDirection_POLICY_DIRECTION_EXPORT))
}

func familyOf(a netip.Addr) *api.Family {
	if a.Is6() {
		return &api.Family{Afi: api.Family_AFI_IP6, Safi: api.Family_SAFI_UNICAST}
	}
	return &api.Family{Afi: api.Family_AFI_IP, Safi: api.Family_SAFI_UNICAST}
}

func peerOf(n policy.Neighbor, port uint32) *api.Peer {
	interval := uint32(n.BFD.Microseconds())
	return &api.Peer{
		Transport:   &api.Transport{RemotePort: port},
		Conf:        &api.PeerConf{NeighborAddress: n.Address.String(), PeerAsn: n.ASN, AuthPassword: n.Password.Reveal()},
		TtlSecurity: &api.TtlSecurity{Enabled: n.TTLSecurity, TtlMin: 255},
		Bfd: &api.BfdPeerConfig{
			Enabled: n.BFD != 0, DesiredMinimumTxInterval: interval, RequiredMinimumReceive: interval, DetectionMultiplier: bfdMultiplier,
		},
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
func pathOf(a netip.Addr, med uint32) []*apiutil.Path {
	// The constructors fail only for an invalid address.
	prefix, _ := packet.NewIPAddrPrefix(netip.PrefixFrom(a, a.BitLen()))
	path := &apiutil.Path{Family: packet.RF_IPv4_UC, Nlri: prefix}
	var nextHop packet.PathAttributeInterface
	if a.Is6() {
		path.Family = packet.RF_IPv6_UC
		nextHop, _ = packet.NewPathAttributeMpReachNLRI(path.Family, []packet.PathNLRI{{NLRI: prefix}}, netip.IPv6Unspecified())
	} else {
		nextHop, _ = packet.NewPathAttributeNextHop(netip.IPv4Unspecified())
	}

	path.Attrs = []packet.PathAttributeInterface{
		packet.NewPathAttributeOrigin(packet.BGP_ORIGIN_ATTR_TYPE_IGP), nextHop, packet.NewPathAttributeMultiExitDisc(med),
	}
	return []*apiutil.Path{path}
}
