package cluster

import (
	"errors"
	"fmt"
	"io"
	"strings"
	"time"

	"colloid.net/cli/client"
	"colloid.net/cli/output"
	"colloid.net/ipc/api"
	"github.com/spf13/cobra"
)

// NetcheckDocument is the output of `network check -o json`.
type NetcheckDocument struct {
	Network api.NetworkInfo `json:"network"`
	Peers   []api.CellInfo  `json:"peers"`

	ClusterNetwork *api.ClusterNetwork `json:"cluster_network"`
}

// NetcheckCommand returns `colloid network check`.
func NetcheckCommand(a *client.App) *cobra.Command {
	var format client.OutputFormat
	command := &cobra.Command{
		Use:   "check",
		Short: "Diagnose NAT, firewall and connectivity to other cells",
		Long: `Shows whether this cell is publicly reachable, how its NAT or firewall behaves, and which cells relay for it.
For each peer it shows the path, its age and its round-trip time. A path is direct, punched (NAT hole punching)
or relayed.

For the cluster network it shows each peer's tunnel path, last WireGuard handshake and MTU, and each workload's
service address.`,
		Example: "  colloid network check",
		Args:    cobra.NoArgs,
		RunE: func(*cobra.Command, []string) error {
			return a.With(func(s *client.Session) error {
				status, err := s.Status(false)
				if err != nil {
					return err
				}

				document := NetcheckDocument{Network: status.Network, Peers: []api.CellInfo{}, ClusterNetwork: status.ClusterNetwork}
				for _, cell := range status.Cells {
					if !cell.Self && cell.State != api.MemberGone {
						document.Peers = append(document.Peers, cell)
					}
				}

				if format == client.FormatJSON {
					return a.PrintJSON(document)
				}

				return errors.Join(printNetcheck(a.Output, document), printClusterNetwork(a.Output, document))
			})
		},
	}

	format.Register(command)
	return command
}

func printNetcheck(w io.Writer, d NetcheckDocument) error {
	n := d.Network
	fmt.Fprintf(w, "reach     %s (%s): %s\n", output.Printable(n.Reach), output.Printable(n.Scope), reachMeaning(n))
	fmt.Fprintf(w, "nat       %s\n", routerMeaning(n))
	if n.Observed != "" {
		fmt.Fprintf(w, "seen as   %s\n", output.Printable(n.Observed))
	}

	for _, address := range n.Mapped {
		fmt.Fprintf(w, "mapped    %s, by the NAT gateway\n", output.Printable(address))
	}

	for _, candidate := range n.Candidates {
		if candidate.Address != n.Observed {
			fmt.Fprintf(w, "address   %s\n", output.Printable(candidate.Address))
		}
	}

	if len(n.HomeRelays) == 0 && n.Reach == "relayed" {
		fmt.Fprintln(w, "relay     none: no public cell is available, so this cell is unreachable")
	}

	for _, home := range n.HomeRelays {
		heard := "never seen"
		if home.HeardSeconds >= 0 {
			heard = fmt.Sprintf("seen %.1fs ago", home.HeardSeconds)
		}
		fmt.Fprintf(w, "relay     %s %s, %s\n", output.Printable(home.Cell), output.OrDash(home.Hostname), heard)
	}

	fmt.Fprintln(w)
	if len(d.Peers) == 0 {
		fmt.Fprintln(w, "no other cells yet; join one with `colloid connect HOST`")
		return nil
	}

	t := output.NewTable(w, "CELL", "HOST", "REACH", "PATH", "AGE", "RTT", "ATTEMPTS", "ADDRESS").Optional("ATTEMPTS", "AGE")
	for _, c := range d.Peers {
		age := "-"
		if c.PathSeconds > 0 {
			age = time.Duration(c.PathSeconds * float64(time.Second)).Round(time.Second).String()
		}
		t.Row(c.ID, output.OrDash(c.Hostname), output.OrDash(c.Reach), describePath(c), age, describeRTT(c),
			fmt.Sprint(c.PathAttempts), c.Address)
	}

	return t.Flush()
}

func printClusterNetwork(w io.Writer, d NetcheckDocument) error {
	n := d.ClusterNetwork
	if n == nil {
		fmt.Fprintln(w, "\ntunnel    none: this cell has no cluster network, which needs bpfd")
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
		return "this cell accepts unsolicited traffic"
	case "punched":
		return "peers reach this cell by hole punching"
	case "relayed":
		return "peers use a relay unless their own NAT has endpoint-independent mapping"
	}

	return "not known yet: detection requires other cells"
}

func routerMeaning(n api.NetworkInfo) string {
	mapping := map[string]string{
		"none": "no NAT", "one-port": "NAT with endpoint-independent mapping",
		"per-destination": "NAT with endpoint-dependent mapping",
	}[n.Mapping]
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
