package main

import (
	"cmp"
	"errors"
	"fmt"
	"os"
	"slices"
	"strings"
	"time"

	"colloid.net/volumed/blockd"
	"colloid.net/volumed/holder"
)

const usage = `usage: blockd export /var/lib/colloid/blockd/groups/VOLUME FILE [SNAPSHOT]
       blockd snapshots /var/lib/colloid/blockd/groups/VOLUME
       blockd witness [--listen ADDRESS] [--directory DIRECTORY]`

var errUsage = errors.New("invalid arguments")

// tools are the subcommands, which do not start the daemon.
var tools = map[string]func(arguments []string) error{
	"export": export, "snapshots": snapshots, "witness": serveWitness, "try-witness": tryWitness,
}

// runTool returns the exit status of a subcommand.
func runTool(tool func([]string) error, arguments []string) int {
	switch err := tool(arguments); {
	case err == errUsage:
		fmt.Fprintln(os.Stderr, usage)
		return 2
	case err != nil:
		fmt.Fprintln(os.Stderr, "blockd:", err)
		return 1
	}
	return 0
}

func export(arguments []string) error {
	if len(arguments) == 2 {
		return blockd.Export(arguments[0], arguments[1], 0)
	}
	if len(arguments) != 3 || arguments[2] == "" {
		return errUsage
	}

	all, err := blockd.InspectSnapshots(arguments[0])
	if err != nil {
		return err
	}

	matches := slices.DeleteFunc(all, func(s holder.Snapshot) bool { return !strings.HasPrefix(formatID(s), arguments[2]) })
	if len(matches) != 1 {
		return fmt.Errorf("%d snapshots match %s: see `/usr/lib/colloid/blockd snapshots`", len(matches), arguments[2])
	}
	return blockd.Export(arguments[0], arguments[1], matches[0].ID)
}

func formatID(s holder.Snapshot) string { return fmt.Sprintf("%016x", s.ID) }

// snapshots prints the snapshots of a replica, newest first.
func snapshots(arguments []string) error {
	if len(arguments) != 1 {
		return errUsage
	}

	all, err := blockd.InspectSnapshots(arguments[0])
	for _, s := range slices.Backward(all) {
		kind := cmp.Or(s.Reason, "automatic")
		if s.IsUntrusted {
			kind += ", untrusted"
		}
		fmt.Printf("%.12s  %s  %q\n", formatID(s), s.Time.Format(time.RFC3339), kind)
	}
	return err
}
