package e2e

import (
	"fmt"
	"strings"
	"testing"
	"time"

	"colloid.net/internal/testenv"
)

// countedProject has a copy and a route. Only every fifth project keeps its volume, because the test hosts share 128 loop devices.
const countedProject = `services:
  web:
    image: localhost/box:1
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

// countedCommands run in the directory of the first project, and leave it as they found it.
var countedCommands = []string{
	"colloid status", "colloid ls", "colloid ps", "colloid ps --all-projects", "colloid cells", "colloid volumes", "colloid images", "colloid events",
	"colloid releases", "colloid doctor", "colloid cluster diff", "colloid logs web", "colloid exec -T web true", "colloid up -d",
	"docker ps", "docker compose ls", "docker exec p1-web-1 true", "colloid volumes snapshot p1-data",
	"colloid restart", "colloid stop; colloid start", "colloid down; colloid up -d", "colloid up -d --force-recreate",
}

// daemonsTime defines a shell function that prints the microseconds of CPU time that all of Colloid's units have used.
// The containers' cgroups are elsewhere.
const daemonsTime = `used() { sed -n 's/^usage_usec //p' /sys/fs/cgroup/colloid.slice/cpu.stat; }
`

// countScript prints the seconds that some runs of a script take: elapsed, and as user and system time. It then prints the microseconds
// of the daemons. The last second lets them finish what the script has set off.
const countScript = daemonsTime + `cd p1
before=$(used)
bash -ec 'TIMEFORMAT="%%3R %%3U %%3S"; time { for run in $(seq %d); do (set -e; %s) >../output 2>&1 </dev/null; done; sleep 1; }' || { cat ../output; false; }
echo $(($(used) - before))`

// cpuTimes is the cost of one run of a script.
type cpuTimes struct{ elapsed, cli, daemons time.Duration }

func measureCPU(h dockerHost, runs int, script string) cpuTimes {
	var elapsed, user, system, daemons float64
	_, err := fmt.Sscan(h.asRoot(fmt.Sprintf(countScript, runs, script)), &elapsed, &user, &system, &daemons)
	h.check(err)

	each := func(seconds float64) time.Duration {
		return time.Duration(seconds * float64(time.Second) / float64(runs))
	}
	return cpuTimes{elapsed: each(elapsed), cli: each(user + system), daemons: each(daemons / 1e6)}
}

// measureCommands returns the times of countedCommands, without the work that the daemons do anyway. idle is that work's share of a core.
func measureCommands(h dockerHost) (all []cpuTimes, idle float64) {
	h.asRoot("cd p1; colloid up --wait; sleep 30") // until the last release has passed its checks
	rest := measureCPU(h, 1, "sleep 30")
	idle = rest.daemons.Seconds() / rest.elapsed.Seconds()

	for _, command := range countedCommands {
		// The status 3 reports an alarm, such as that of the missing backups.
		times := measureCPU(h, 5, command+" || [ $? = 3 ]")
		times.daemons = max(0, times.daemons-time.Duration(idle*float64(times.elapsed)))
		all = append(all, times)
	}
	return all, idle
}

// TestBenchmarkCommandsAmongProjects prints the CPU time of each command on a host with 10 projects, and with 100. It fails if one
// grows faster than the projects. At the end, it cuts the host's power.
func TestBenchmarkCommandsAmongProjects(t *testing.T) {
	testenv.Suite(t, "bench-scale")
	h := startUbuntuHost(t)
	h.asRoot("colloid init localhost")
	h.loadImage("localhost/box:1", boxImage(t, "1", nil))
	h.asRoot("colloid images push localhost/box:1; colloid moved link") // each project is then listed, as after a move
	h.writeFile("compose.yaml", countedProject)

	deployed := 0
	growTo := func(count int) {
		for ; deployed < count; deployed += 5 {
			h.asRoot(fmt.Sprintf(deployFive, deployed+1))
		}
	}

	growTo(10)
	few, idleWithFew := measureCommands(h)
	growTo(100)
	many, idleWithMany := measureCommands(h)

	fmt.Println("| Command | CLI at 10 | Daemons at 10 | CLI at 100 | Daemons at 100 | Growth |\n|---|---|---|---|---|---|")
	for i, command := range countedCommands {
		growth := float64(many[i].cli+many[i].daemons) / float64(few[i].cli+few[i].daemons)
		fmt.Printf("| `%s` | %d | %d | %d | %d | %.1f |\n", strings.ReplaceAll(command, "; ", "`, and `"),
			few[i].cli.Milliseconds(), few[i].daemons.Milliseconds(), many[i].cli.Milliseconds(), many[i].daemons.Milliseconds(), growth)
		if growth > 10 {
			t.Errorf("%s grows faster than the projects", command)
		}
	}
	fmt.Printf("At rest, the daemons use %.1f %% of a core at 10 projects, and %.1f %% at 100.\n", 100*idleWithFew, 100*idleWithMany)

	checkNoDaemonRestarted(h)
	timePowerCut(h, deployed)
	checkNoDaemonRestarted(h)
}

func checkNoDaemonRestarted(h dockerHost) {
	h.same("the daemons that systemd has restarted", h.on(h.Host, "systemctl show -p Id,NRestarts 'colloid-*.service' | grep -B1 -A1 'NRestarts=[^0]' || true"), "")
}

// timePowerCut prints how long after a power cut the first site answers, and how long until all do.
func timePowerCut(h dockerHost, projects int) {
	h.check(h.PowerOff())
	began := time.Now()
	h.check(h.PowerOn(h.t.Context()))

	for _, wanted := range []int{1, projects} {
		h.awaitText(fmt.Sprintf("test $(colloid ps --all-projects | grep -c '^p[0-9]*-web.* ready') -ge %d", wanted), "")
		fmt.Printf("%d of %d services are ready %.0f s after the power returns.\n", wanted, projects, time.Since(began).Seconds())
	}
	h.shell(fmt.Sprintf("for n in $(seq %d); do curl -fsSm 30 -H \"Host: p$n.test\" %s; done", projects, h.Address))
}
