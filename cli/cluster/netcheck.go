package cluster

import (
	"cmp"
	"errors"
	"fmt"
	"io"
	"slices"
	"strings"
	"time"

	"github.com/spf13/cobra"

	"colloid.net/cli/client"
	"colloid.net/cli/output"
	"colloid.net/ipc/api"
)

// NetcheckDocument is the output of `network check -o json`.
type NetcheckDocument struct {
	Network api.NetworkInfo `json:"network"`
	Peers   []api.CellInfo  `json:"peers"`

	ClusterNetwork *api.ClusterNetwork `json:"cluster_network"`

	Pairs []Pair `json:"pairs"`
	// Unasked lists the IDs of the cells whose own paths are missing from Pairs.
	Unasked []string `json:"unasked,omitempty"`
}

// Pair is the path from one cell to another, as the first reports it.
type Pair struct {
	From   string          `json:"from"` // cell ID
	To     api.CellInfo    `json:"to"`
	Tunnel *api.TunnelInfo `json:"tunnel,omitempty"`
}

// NetcheckCommand returns `colloid network check`.
func NetcheckCommand(a *client.App) *cobra.Command {
	var format client.OutputFormat
	command := &cobra.Command{
		Use:   "check",
		Short: "Diagnose NAT, firewall and connectivity to other hosts",
		Long: `Shows whether this host is publicly reachable, how its NAT or firewall behaves, and which hosts relay for it.

For each pair of hosts it shows the round-trip time, the address in use, and the paths of the mesh, the tunnel and the
replicas of synchronous volumes. A path is direct, punched (NAT hole punching) or relayed, and none to a host that does
not answer. Replicas that cannot connect directly use the tunnel, and "-" means that they have no connection. It asks each
host of the context for its own paths.

For the cluster network it shows each peer's tunnel path, last WireGuard handshake and MTU, and each workload's
service address.`,
		Example:     "  colloid network check",
		Args:        cobra.NoArgs,
		Annotations: client.Properties{Immediate: true}.Annotations(),
		RunE: func(*cobra.Command, []string) error {
			return a.With(func(s *client.Session) error {
				status, err := s.Status()
				if err != nil {
					return err
				}

				document := NetcheckDocument{
					Network: status.Network, Peers: peersOf(status), ClusterNetwork: status.ClusterNetwork, Pairs: []Pair{},
				}
				document.addPairs(s, status)

				if format == client.FormatJSON {
					return a.PrintJSON(document)
				}

				printNetcheck(a.Output, document)
				return errors.Join(printPairs(a.Output, document, status), printClusterNetwork(a.Output, document))
			})
		},
	}

	format.Register(command, NetcheckDocument{})
	return command
}

func peersOf(status *api.Status) []api.CellInfo {
	peers := []api.CellInfo{}
	for _, cell := range status.Cells {
		if !cell.Self && cell.State != api.MemberGone {
			peers = append(peers, cell)
		}
	}
	return peers
}

// addPairs adds the paths of the session's cell, and of all other hosts that answer.
func (d *NetcheckDocument) addPairs(s *client.Session, own *api.Status) {
	views := []*api.Status{own}
	for other := range s.Peers() {
		if status, err := other.Status(); err == nil {
			views = append(views, status)
		}
	}

	for _, view := range views {
		for _, peer := range peersOf(view) {
			d.Pairs = append(d.Pairs, Pair{From: view.Cell.ID, To: peer, Tunnel: tunnelTo(view, peer.ID)})
		}
	}

	for _, peer := range d.Peers {
		if !slices.ContainsFunc(views, func(view *api.Status) bool { return view.Cell.ID == peer.ID }) {
			d.Unasked = append(d.Unasked, peer.ID)
		}
	}
}

func tunnelTo(view *api.Status, cell string) *api.TunnelInfo {
	if view.ClusterNetwork == nil {
		return nil
	}

	for _, tunnel := range view.ClusterNetwork.Peers {
		if tunnel.Cell == cell {
			return &tunnel
		}
	}
	return nil
}

func printNetcheck(w io.Writer, d NetcheckDocument) {
	n := d.Network
	fmt.Fprintf(w, "reach     %s (%s): %s\n", output.Printable(n.Reach), output.Printable(n.Scope), reachMeaning(n))
	fmt.Fprintf(w, "nat       %s\n", routerMeaning(n))
	if n.Observed != "" {
		fmt.Fprintf(w, "seen as   %s\n", output.Printable(n.Observed))
	}

	for _, candidate := range n.Candidates {
		if candidate.Address != n.Observed {
			fmt.Fprintf(w, "address   %s\n", output.Printable(candidate.Address))
		}
	}

	if len(n.HomeRelays) == 0 && n.Reach == "relayed" {
		fmt.Fprintln(w, "relay     none: no public host is available, so this host is unreachable")
	}

	for _, home := range n.HomeRelays {
		heard := "never seen"
		if home.HeardSeconds >= 0 {
			heard = fmt.Sprintf("seen %.1fs ago", home.HeardSeconds)
		}
		fmt.Fprintf(w, "relay     %s %s, %s\n", output.Printable(home.Cell), output.OrDash(home.Hostname), heard)
	}
}

func printPairs(w io.Writer, d NetcheckDocument, status *api.Status) error {
	fmt.Fprintln(w)
	if len(d.Peers) == 0 {
		fmt.Fprintln(w, "no other hosts yet; join one with `colloid connect HOST`")
		return nil
	}

	hosts := map[string]string{}
	for _, cell := range status.Cells {
		hosts[cell.ID] = cell.Hostname
	}

	name := func(id string) string { return output.Printable(cmp.Or(hosts[id], id)) }
	describe := func(path, relay string) string {
		if relay != "" {
			return path + " via " + name(relay)
		}
		return output.OrDash(path)
	}

	t := output.NewTable(w, "FROM", "TO", "RTT", "ADDRESS", "MESH", "TUNNEL", "REPLICAS")
	for _, p := range d.Pairs {
		tunnel := cmp.Or(p.Tunnel, new(api.TunnelInfo))
		replicas := describe(p.To.ReplicaPath, "")
		if p.To.ReplicaPath == api.ReplicasInTunnel {
			replicas = "tunnel, " + describe(tunnel.Path, tunnel.Relay)
		}

		t.Row(name(p.From), name(p.To.ID), describeRTT(p.To), p.To.Address, describe(p.To.Path, p.To.Relay),
			describe(tunnel.Path, tunnel.Relay), replicas)
	}
	if err := t.Flush(); err != nil || len(d.Unasked) == 0 {
		return err
	}

	var names []string
	for _, id := range d.Unasked {
		names = append(names, name(id))
	}

	_, err := fmt.Fprintf(w, "not asked for their own paths, because they are down or in no context: %s\n", strings.Join(names, ", "))
	return err
}

func printClusterNetwork(w io.Writer, d NetcheckDocument) error {
	n := d.ClusterNetwork
	if n == nil {
		fmt.Fprintln(w, "\ntunnel    none: this host has no cluster network, which needs bpfd")
		return nil
	}

	fmt.Fprintf(w, "\ntunnel    %s (%s)\nsubnet    %s\n", output.OrDash(n.Tunnel), output.OrDash(n.Driver),
		output.Printable(strings.Join(n.Subnets, ", ")))
	hosts := map[string]string{}
	for _, cell := range d.Peers {
		hosts[cell.ID] = cell.Hostname
	}

	if len(n.Peers) > 0 {
		fmt.Fprintln(w)
		t := output.NewTable(w, "CELL", "HOST", "SUBNET", "TUNNEL PATH", "HANDSHAKE", "MTU")
		for _, p := range n.Peers {
			handshake := "-"
			if p.HandshakeSeconds >= 0 {
				handshake = (time.Duration(p.HandshakeSeconds) * time.Second).String() + " ago"
			}
			path := describePath(api.CellInfo{Path: p.Path, Relay: p.Relay})
			t.Row(p.Cell, output.OrDash(hosts[p.Cell]), p.Subnet, path, handshake, fmt.Sprint(p.MTU))
		}

		if err := t.Flush(); err != nil {
			return err
		}
	}

	if len(n.Services) == 0 {
		return nil
	}

	fmt.Fprintln(w)
	t := output.NewTable(w, "SERVICE", "ADDRESSES", "BACKENDS", "NETWORKS")
	for _, s := range n.Services {
		t.Row(s.Name, strings.Join(s.Addresses, ", "), fmt.Sprint(len(s.Backends)), strings.Join(s.Networks, ", "))
	}

	return t.Flush()
}

func reachMeaning(n api.NetworkInfo) string {
	switch n.Reach {
	case "public":
		return "this host accepts unsolicited traffic"
	case "punched":
		return "peers reach this host by hole punching"
	case "relayed":
		return "peers use a relay unless their own NAT has endpoint-independent mapping"
	}

	if n.Translated {
		return "behind NAT, and treated as punched, which needs no action; detection requires two public hosts"
	}
	return "not known yet: detection requires other hosts"
}

func routerMeaning(n api.NetworkInfo) string {
	mapping := map[string]string{
		"none": "no NAT", "one-port": "NAT with endpoint-independent mapping",
		"per-destination": "NAT with endpoint-dependent mapping",
	}[n.Mapping]
	if mapping == "" && n.Translated {
		mapping = "NAT of an unknown kind"
	}
	if mapping == "" && n.Filter != "open" && n.Filter != "closed" {
		return "not known yet"
	}
	if mapping == "" {
		mapping = "NAT mapping not known yet"
	}

	filter := map[string]string{"open": "allows unsolicited traffic", "closed": "blocks unsolicited traffic"}[n.Filter]
	if filter == "" {
		filter = "filtering not known yet"
	}

	return mapping + ", " + filter
}

// describePath formats the path to a cell, including any relay.
func describePath(c api.CellInfo) string {
	if c.Path == "relayed" && len(c.Relay) >= 8 {
		return "relayed via " + c.Relay[:8]
	}
	return output.OrDash(c.Path)
}

func describeRTT(c api.CellInfo) string {
	if c.RTTMicrosecond <= 0 {
		return "-"
	}
	return (time.Duration(c.RTTMicrosecond) * time.Microsecond).Round(10 * time.Microsecond).String()
}
