package main

import (
	"context"
	"errors"
	"fmt"
	"os"
	"os/exec"
	"slices"
	"strings"
	"text/tabwriter"

	"github.com/spf13/cobra"

	"colloid.net/test/cluster"
)

// hostsLab is a set of hosts for a person to play with.
type hostsLab struct {
	*lab
	name string
}

// hostsName is the prefix of the directories of all such sets.
const hostsName = "colloid-hosts"

func (l *lab) hosts() *cobra.Command {
	h := &hostsLab{lab: l}
	command := &cobra.Command{
		Use: "hosts", Short: "Run fresh Debian hosts with systemd and sshd, and a laptop to set them up from",
		Example: `  colloid-lab hosts up
  colloid-lab hosts laptop colloid init root@host1
  colloid-lab hosts kill 1
  colloid-lab hosts down`,
		Args: cobra.NoArgs,
		RunE: func(*cobra.Command, []string) error { return h.with(printHosts) },
	}
	command.PersistentFlags().StringVar(&h.name, "name", "lab", "name of the set of hosts, to run several")

	down := &cobra.Command{
		Use: "down", Short: "Delete the hosts and the laptop", Args: cobra.NoArgs,
		RunE: func(*cobra.Command, []string) error { return h.with((*cluster.Hosts).Close) },
	}

	command.AddCommand(h.up(), down, h.laptop(),
		h.action("kill", "Cut the power of hosts, which lose their unsynced writes", instant((*cluster.Host).PowerOff)),
		h.action("start", "Boot hosts that are off", (*cluster.Host).PowerOn),
		h.action("reboot", "Shut hosts down and boot them again", (*cluster.Host).Reboot),
		h.action("pause", "Suspend hosts", instant((*cluster.Host).Pause)),
		h.action("disconnect", "Drop all packets to and from hosts", instant((*cluster.Host).Disconnect)),
		h.action("resume", "Undo pause and disconnect", instant((*cluster.Host).Resume)),
		h.action("replace", "Replace hosts with fresh machines at the same addresses", (*cluster.Host).Replace),
	)
	return command
}

// prefix returns the prefix of this set's directory. Its ending keeps the name "a" from matching the set "a-b".
func (h *hostsLab) prefix() string { return hostsName + "-" + h.name + ".set" }

// with calls f with the running hosts.
func (h *hostsLab) with(f func(*cluster.Hosts) error) error {
	found := cluster.Find(h.prefix())
	if len(found) == 0 {
		return errors.New(`there are no hosts; start some with "colloid-lab hosts up"`)
	}

	hosts, err := cluster.OpenHosts(found[0])
	if err != nil {
		return err
	}

	return f(hosts)
}

var layoutUsage = "where the first three hosts are: " + strings.Join(cluster.LayoutNames(), ", ")

func (h *hostsLab) up() *cobra.Command {
	var count int
	var packages, layoutName string
	var imitatesUbuntu bool
	command := &cobra.Command{Use: "up", Short: "Boot the hosts and leave them running", Args: cobra.NoArgs}
	command.Flags().IntVar(&count, "hosts", 3, "number of hosts")
	command.Flags().StringVar(&layoutName, "layout", "lan", layoutUsage)
	command.Flags().BoolVar(&imitatesUbuntu, "ubuntu", false, "imitate rented Ubuntu servers with Docker")
	command.Flags().StringVar(&packages, "packages", "",
		`directory with the output of "make packages" (default: package the binaries, which needs the source tree)`)

	command.RunE = func(command *cobra.Command, _ []string) error {
		if count < 1 || count > 20 {
			return errors.New("--hosts must be between 1 and 20")
		}
		if len(cluster.Find(h.prefix())) > 0 {
			return errors.New(`the hosts already exist; remove them with "colloid-lab hosts down", or use --name`)
		}

		layout, err := cluster.FindLayout(layoutName)
		if err != nil {
			return err
		}

		options := cluster.HostsOptions{Name: h.prefix(), Hosts: count, Layout: layout, Binaries: h.binaries, Detached: true}
		if imitatesUbuntu {
			options.Release = cluster.Ubuntu
		}

		hosts, err := cluster.StartHosts(command.Context(), options)
		if err != nil {
			return err
		}
		if err := hosts.ProvidePackages(command.Context(), packages); err != nil {
			return errors.Join(err, hosts.Close())
		}
		if imitatesUbuntu {
			if err := hosts.InstallCompose(command.Context(), cluster.NewestCompose()); err != nil {
				return errors.Join(err, hosts.Close())
			}
		}

		return printHosts(hosts)
	}
	return command
}

func printHosts(hosts *cluster.Hosts) error {
	table := tabwriter.NewWriter(os.Stdout, 0, 0, 2, ' ', 0)
	fmt.Fprintln(table, "HOST\tADDRESS\tSTATE")
	for _, host := range hosts.All {
		fmt.Fprintf(table, "%s\t%s\t%s\n", host.Name, host.Address, host.State())
	}

	fmt.Fprintf(table, "\nThe laptop has the address %s and the home directory %s.\n", hosts.Operator(), hosts.Home())
	return table.Flush()
}

func (h *hostsLab) laptop() *cobra.Command {
	command := &cobra.Command{
		Use: "laptop [COMMAND...]", Short: "Run a command, or else a shell, on the laptop in the current directory",
		RunE: func(_ *cobra.Command, arguments []string) error {
			if len(arguments) == 0 {
				arguments = []string{"bash"}
			}

			return h.with(func(hosts *cluster.Hosts) error {
				// env looks for the command in the laptop's PATH.
				environment := append(hosts.Environment(), "TERM="+os.Getenv("TERM"))
				run := exec.Command("env", slices.Concat([]string{"-i"}, environment, arguments)...)
				return hosts.AtOperator(func() error { return foreground(run) })
			})
		},
	}

	command.Flags().SetInterspersed(false)
	return command
}

type hostAction func(*cluster.Host, context.Context) error

// instant adapts an action that cannot be cancelled.
func instant(do func(*cluster.Host) error) hostAction {
	return func(host *cluster.Host, _ context.Context) error { return do(host) }
}

// action returns a command that acts at once on the hosts that its arguments name, as in "host2" or "2".
func (h *hostsLab) action(name, short string, do hostAction) *cobra.Command {
	command := &cobra.Command{Use: name + " HOST...", Short: short, Args: cobra.MinimumNArgs(1)}
	command.RunE = func(command *cobra.Command, names []string) error {
		return h.with(func(hosts *cluster.Hosts) error {
			chosen := map[*cluster.Host]bool{}
			for _, name := range names {
				i := slices.IndexFunc(hosts.All, func(h *cluster.Host) bool { return h.Name == name || h.Name == "host"+name })
				if i < 0 {
					return fmt.Errorf("unknown host %q: use a number from 1 to %d", name, len(hosts.All))
				}
				chosen[hosts.All[i]] = true
			}

			return hosts.Each(func(host *cluster.Host) error {
				if !chosen[host] {
					return nil
				}
				return do(host, command.Context())
			})
		})
	}
	return command
}
