package network

import (
	"cmp"
	"fmt"
	"io"
	"maps"
	"slices"
	"strings"

	"github.com/spf13/cobra"

	"colloid.net/cli/client"
	"colloid.net/cli/output"
	"colloid.net/ipc/api"
)

// vipsDocument is the output of `vips -o json`.
type vipsDocument struct {
	VIPs []api.VIPInfo    `json:"vips"`
	BGP  []api.BGPSession `json:"bgp,omitempty"`
}

// VipsCommand returns `colloid network vips`.
func VipsCommand(a *client.App) *cobra.Command {
	var format client.OutputFormat
	var cells bool
	command := &cobra.Command{
		Use:   "vips",
		Short: "List virtual IP addresses (VIPs) with their gateways and backends",
		Long: `Lists each VIP with the gateway that announces it, the number of usable gateways, and its ready backends. The
counters come from the announcing gateway, and start again when its bpfd restarts. They show packets and bytes from
clients for each port, and dropped packets for each address.`,
		Example: "  colloid network vips\n  colloid network vips --cells",
		Args:    cobra.NoArgs,
		RunE: func(*cobra.Command, []string) error {
			return a.With(func(s *client.Session) error {
				status, err := s.Status()
				if err != nil {
					return err
				}

				if len(status.VIPs) > 0 {
					status.VIPs = nil
					if err := s.Call(api.CodeVIPs, nil, &status.VIPs); err != nil {
						return s.Explain("vips", err)
					}
				}

				if format == client.FormatJSON {
					return a.PrintJSON(vipsDocument{VIPs: append([]api.VIPInfo{}, status.VIPs...), BGP: status.BGP})
				}
				if cells {
					return printVIPCells(a.Output, status)
				}

				return printVIPs(a.Output, status)
			})
		},
	}

	command.Flags().BoolVar(&cells, "cells", false, "show the traffic to the backends on each host")
	format.Register(command, vipsDocument{})
	return command
}

func hostnamesByID(status *api.Status) map[string]string {
	hosts := map[string]string{}
	for _, cell := range status.Cells {
		hosts[cell.ID] = cell.Hostname
	}
	return hosts
}

func printVIPCells(w io.Writer, status *api.Status) error {
	hosts, t := hostnamesByID(status), output.NewTable(w, "VIP", "WORKLOAD", "CELL", "HOST", "PACKETS", "BYTES")
	for _, v := range status.VIPs {
		for _, p := range v.Ports {
			for _, c := range p.Cells {
				t.Row(p.Address, p.Workload, c.Cell, output.OrDash(hosts[c.Cell]), fmt.Sprint(c.Packets), fmt.Sprint(c.Bytes))
			}
		}
	}

	return t.Flush()
}

func printVIPs(w io.Writer, status *api.Status) error {
	hosts := hostnamesByID(status)
	var notes []string
	t := output.NewTable(w, "VIP", "WORKLOAD", "MODE", "PATH", "OWNER", "GATEWAYS", "BACKENDS", "PACKETS", "BYTES", "DROPS")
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

			t.Row(p.Address, p.Workload, v.Mode, p.Path, output.OrDash(cmp.Or(hosts[v.Owner], v.Owner)), fmt.Sprint(len(v.Gateways)),
				fmt.Sprint(p.Backends), packets, size, output.OrDash(strings.Join(drops, ",")))
			drops = nil
		}

		for _, problem := range v.Problems {
			notes = append(notes, v.Address+": "+problem)
		}
	}

	for _, s := range status.BGP {
		notes = append(notes, "BGP neighbor "+s.Peer+": "+cmp.Or(s.Problem, "established"))
	}

	err := t.Flush()
	for _, note := range notes {
		fmt.Fprintln(w, output.Printable(note))
	}

	return err
}
