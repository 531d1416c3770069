package cli

import (
	"cmp"
	"fmt"
	"io"
	"maps"
	"slices"
	"strings"

	"github.com/spf13/cobra"

	"colloid.net/ipc/api"
)

// vipsDocument is the output of `vips -o json`.
type vipsDocument struct {
	VIPs []api.VIPInfo    `json:"vips"`
	BGP  []api.BGPSession `json:"bgp,omitempty"`
}

func vipsCommand(a *app) *cobra.Command {
	var format outputFormat
	command := &cobra.Command{
		Use:   "vips",
		Short: "List VIPs with their owners and backends",
		Long: `Lists each VIP with the gateway that announces it, the number of usable gateways, and its ready backends.
Packets and drops are counted per address on the local cell, so run this on the owner to see client traffic.`,
		Example: "  colloid vips",
		Args:    cobra.NoArgs,
		RunE: func(*cobra.Command, []string) error {
			return a.with(func(s *session) error {
				status, err := s.status(false)
				if err != nil {
					return err
				}
				if format == formatJSON {
					return a.printJSON(vipsDocument{VIPs: append([]api.VIPInfo{}, status.VIPs...), BGP: status.BGP})
				}
				return printVIPs(a.Output, status)
			})
		},
	}
	format.register(command)
	return command
}

func printVIPs(w io.Writer, status *api.Status) error {
	hosts := map[string]string{}
	for _, cell := range status.Cells {
		hosts[cell.ID] = cell.Hostname
	}
	var notes []string
	t := newTable(w, "VIP", "WORKLOAD", "MODE", "PATH", "OWNER", "GATEWAYS", "BACKENDS", "PACKETS", "DROPS")
	for _, v := range status.VIPs {
		packets, drops := fmt.Sprint(v.Packets), []string{}
		for _, reason := range slices.Sorted(maps.Keys(v.Drops)) {
			drops = append(drops, fmt.Sprint(reason, "=", v.Drops[reason]))
		}
		for _, p := range v.Ports {
			t.row(p.Address, p.Workload, v.Mode, p.Path, orDash(cmp.Or(hosts[v.Owner], v.Owner)), fmt.Sprint(len(v.Gateways)),
				fmt.Sprint(p.Backends), packets, orDash(strings.Join(drops, ",")))
			packets, drops = "-", nil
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
