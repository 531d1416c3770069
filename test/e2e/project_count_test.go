package e2e

import (
	"fmt"
	"os"
	"testing"
	"text/tabwriter"

	"colloid.net/internal/testenv"
)

// countedProject has a copy and a route. Only every fifth project keeps its volume, because the test hosts share 128 loop devices.
const countedProject = `services:
  web:
    image: box:1
    stop_signal: SIGKILL
    volumes: ["data:/data", "./conf:/conf:ro"]
    x-colloid: {ingress: "${COMPOSE_PROJECT_NAME}.test port=80 tls=none"}
volumes: {data: {}}
`

// deployFive deploys five projects, beginning with a number.
const deployFive = `for n in $(seq %[1]d $((%[1]d + 4))); do
	mkdir -p p$n/conf; echo a >p$n/conf/a; cp ~admin/compose.yaml p$n
	[ $n = %[1]d ] || sed -i 's|"data:/data", ||' p$n/compose.yaml
	(cd p$n; colloid up -d) &
done
wait
test $(colloid ps --all-projects | grep -c '^p[0-9]*-web') = $((%[1]d + 4))`

// countedCommands run in the directory of the first project.
var countedCommands = []string{
	"status", "status -o json", "ls", "ps", "ps --all-projects", "cells", "volumes", "images", "events", "releases", "network ingress", "doctor",
	"config", "logs web", "exec -T web true", "top", "up --dry-run", "up -d", "restart", "stop", "start", "volumes snapshot p1-data",
	"trust show", "cluster diff", "down", "up -d --force-recreate",
}

// countScript prints the CPU time in microseconds that a command takes in the CLI, and meanwhile in meshd.
const countScript = `cd p1
used() { sed -n 's/^usage_usec //p' /sys/fs/cgroup/colloid.slice/colloid-meshd.service/cpu.stat; }
before=$(used)
cli=$(bash -c 'TIMEFORMAT="%%3U %%3S"; time colloid %s >../output 2>&1 </dev/null || [ $? = 3 ]' 2>&1) || cat ../output
echo "$cli $(($(used) - before))"`

// TestBenchmarkCommandsAmongProjects prints the CPU time of each command on a host with 10 projects, and with 100.
func TestBenchmarkCommandsAmongProjects(t *testing.T) {
	testenv.Suite(t, "bench-scale")
	h := startUbuntuHost(t)
	h.asRoot("colloid init localhost")
	h.loadImage("box:1", boxImage(t, "1", nil))
	h.asRoot("colloid images push box:1")
	h.writeFile("compose.yaml", countedProject)

	rows := make([]string, len(countedCommands))
	deployed := 0
	for _, count := range []int{10, 100} {
		for ; deployed < count; deployed += 5 {
			h.asRoot(fmt.Sprintf(deployFive, deployed+1))
		}

		for i, command := range countedCommands {
			var user, system, meshd float64
			output := h.asRoot(fmt.Sprintf(countScript, command))
			if _, err := fmt.Sscan(output, &user, &system, &meshd); err != nil {
				t.Errorf("%s: %s", command, output)
			}
			rows[i] += fmt.Sprintf("\t%.0f\t%.0f", 1000*(user+system), meshd/1000)
		}
	}

	table := tabwriter.NewWriter(os.Stdout, 0, 0, 2, ' ', 0)
	fmt.Fprintln(table, "CPU MS\tCLI AT 10\tMESHD AT 10\tCLI AT 100\tMESHD AT 100")
	for i, command := range countedCommands {
		fmt.Fprintln(table, command+rows[i])
	}
	table.Flush()
}
