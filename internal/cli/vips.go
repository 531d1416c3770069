package cli

import (
	"cmp"
	"fmt"
	"io"
	"maps"
	"net/netip"
	"slices"
	"strings"

	"github.com/spf13/cobra"

	"colloid.net/ipc/api"
	"colloid.net/workload"
)

// vipsDocument is the output of `vips -o json`.
type vipsDocument struct {
	VIPs []api.VIPInfo    `json:"vips"`
	BGP  []api.BGPSession `json:"bgp,omitempty"`
}

func vipsCommand(a *app) *cobra.Command {
	var format outputFormat
	var cells bool
	command := &cobra.Command{
		Use:   "vips",
		Short: "List VIPs with their owners and backends",
		Long: `Lists each VIP with the gateway that announces it, the number of usable gateways, and its ready backends.
The counts are the owner's, since its bpfd started: packets and bytes from clients for each port, and dropped
packets for each address.`,
		Example: "  colloid vips\n  colloid vips --cells",
		Args:    cobra.NoArgs,
		RunE: func(*cobra.Command, []string) error {
			return a.with(func(s *session) error {
				status, err := s.status(false)
				if err != nil {
					return err
				}
				if len(status.VIPs) > 0 {
					status.VIPs = nil
					if err := s.call(api.CodeVIPs, nil, &status.VIPs); err != nil {
						return s.explain("vips", err)
					}
				}
				if format == formatJSON {
					return a.printJSON(vipsDocument{VIPs: append([]api.VIPInfo{}, status.VIPs...), BGP: status.BGP})
				}
				if cells {
					return printVIPCells(a.Output, status)
				}
				return printVIPs(a.Output, status)
			})
		},
	}
	command.Flags().BoolVar(&cells, "cells", false, "show the traffic to the backends on each cell")
	format.register(command)
	return command
}

// checkVIPs rejects a port that two of the steps claim, and an address that another machine answers for.
func (s *session) checkVIPs(steps []step) error {
	claims, edges := map[workload.VIP]string{}, map[workload.VIP]bool{}
	var addresses []string
	for _, st := range steps {
		for _, v := range st.spec.VIPs {
			address, port := netip.AddrFrom16(v.Address).Unmap(), workload.VIP{Address: v.Address, Port: v.Port, Protocol: v.Protocol}
			if other := claims[port]; other != "" && !(v.Edges && edges[port]) { // workloads may share a port of the edges
				return rejected(fmt.Sprintf("%s: vip %s is already claimed by %s; choose another address or port",
					st.key, netip.AddrPortFrom(address, v.Port), other))
			}
			claims[port], edges[port] = st.key, v.Edges
			if st.applyResult != unchanged && !slices.Contains(addresses, address.String()) {
				addresses = append(addresses, address.String())
			}
		}
	}
	if len(addresses) == 0 {
		return nil
	}
	return s.explain("apply", s.call(api.CodeVIPs, []byte(strings.Join(addresses, " ")), nil))
}

func hostnamesByID(status *api.Status) map[string]string {
	hosts := map[string]string{}
	for _, cell := range status.Cells {
		hosts[cell.ID] = cell.Hostname
	}
	return hosts
}

func printVIPCells(w io.Writer, status *api.Status) error {
	hosts, t := hostnamesByID(status), newTable(w, "VIP", "WORKLOAD", "CELL", "HOST", "PACKETS", "BYTES")
	for _, v := range status.VIPs {
		for _, p := range v.Ports {
			for _, c := range p.Cells {
				t.row(p.Address, p.Workload, c.Cell, orDash(hosts[c.Cell]), fmt.Sprint(c.Packets), fmt.Sprint(c.Bytes))
			}
		}
	}
	return t.flush()
}

func printVIPs(w io.Writer, status *api.Status) error {
	hosts := hostnamesByID(status)
	var notes []string
	t := newTable(w, "VIP", "WORKLOAD", "MODE", "PATH", "OWNER", "GATEWAYS", "BACKENDS", "PACKETS", "BYTES", "DROPS")
	for _, v := range status.VIPs {
		var drops []string
		for _, reason := range slices.Sorted(maps.Keys(v.Drops)) {
			drops = append(drops, fmt.Sprint(reason, "=", v.Drops[reason]))
		}
		for _, p := range v.Ports {
			packets, size := fmt.Sprint(p.Packets), fmt.Sprint(p.Bytes)
			if v.CountedBy == "" {
				packets, size = "-", "-"
			}
			if p.XDPPackets > 0 {
				p.Path += "+xdp"
			}
			t.row(p.Address, p.Workload, v.Mode, p.Path, orDash(cmp.Or(hosts[v.Owner], v.Owner)), fmt.Sprint(len(v.Gateways)),
				fmt.Sprint(p.Backends), packets, size, orDash(strings.Join(drops, ",")))
			drops = nil
		}
		for _, problem := range v.Problems {
			notes = append(notes, v.Address+": "+problem)
		}
	}
	for _, s := range status.BGP {
		notes = append(notes, "BGP neighbor "+s.Peer+": "+cmp.Or(s.Problem, "established"))
	}
	err := t.flush()
	for _, note := range notes {
		fmt.Fprintln(w, printable(note))
	}
	return err
}
