package main

import (
	"encoding/json"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"strconv"

	"colloid.net/volumed/blockd"
	"colloid.net/volumed/holder"
)

const usage = `usage: blockd export /var/lib/colloid/blockd/groups/VOLUME FILE

Only for a volume with the experimental undo log, with the same directory:
  blockd export DIRECTORY FILE ID         export a snapshot from a stopped host
  blockd snapshots DIRECTORY inspect      list the snapshots on a stopped host
  blockd snapshots DIRECTORY list         list the snapshots on the volume's owner
  blockd snapshots DIRECTORY take
  blockd snapshots DIRECTORY delete ID
  blockd snapshots DIRECTORY rollback ID  kill the workloads, and start them again with the snapshot's data`

var errUsage = errors.New("invalid arguments")

// tools are the subcommands, which do not start the daemon.
var tools = map[string]func(arguments []string) error{"export": export, "snapshots": snapshots}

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

// optionalID returns the ID that follows the two arguments of a subcommand, or 0 if there is none.
func optionalID(arguments []string) (uint64, error) {
	if len(arguments) == 2 {
		return 0, nil
	}
	if len(arguments) != 3 {
		return 0, errUsage
	}

	id, err := strconv.ParseUint(arguments[2], 10, 64)
	if err != nil || id == 0 {
		return 0, errUsage
	}
	return id, nil
}

func export(arguments []string) error {
	id, err := optionalID(arguments)
	if err != nil {
		return err
	}
	return blockd.Export(arguments[0], arguments[1], id)
}

// snapshots prints each snapshot of the answer as a line of JSON.
func snapshots(arguments []string) error {
	id, err := optionalID(arguments)
	if err != nil {
		return err
	}
	directory, err := filepath.Abs(arguments[0])
	if err != nil {
		return err
	}

	request := holder.SnapshotRequest{Action: holder.SnapshotAction(arguments[1]), ID: id, IsProtected: true}
	needsID := request.Action == holder.DeleteSnapshot || request.Action == holder.RollBack
	if needsID != (id != 0) {
		return errUsage
	}

	var reply holder.SnapshotReply
	if arguments[1] == "inspect" {
		reply.Snapshots, err = blockd.InspectSnapshots(directory)
	} else {
		reply, err = holder.RequestSnapshots(filepath.Join(directory, "../.."), filepath.Base(directory), request)
	}
	if err != nil {
		return err
	}

	for _, s := range reply.Snapshots {
		if err := json.NewEncoder(os.Stdout).Encode(s); err != nil {
			return err
		}
	}
	return nil
}
