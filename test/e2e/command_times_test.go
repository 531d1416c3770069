package e2e

import (
	"cmp"
	"context"
	"fmt"
	"math"
	"os"
	"regexp"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/google/go-containerregistry/pkg/name"
	v1 "github.com/google/go-containerregistry/pkg/v1"
	"github.com/google/go-containerregistry/pkg/v1/tarball"

	"colloid.net/internal/cmdline"
	"colloid.net/internal/testenv"
	"colloid.net/test/cluster"
	"colloid.net/test/dockerd"
	"colloid.net/test/e2e/debimage"
)

// TestCommandTimesBesideDocker prints how long the everyday commands take, in turns with Docker on the same host.
// COLLOID_BENCH_LINES selects lines, with a regular expression for "ROUTE: NAME".
func TestCommandTimesBesideDocker(t *testing.T) {
	testenv.Suite(t, "bench-docker")
	selected, err := regexp.Compile(os.Getenv("COLLOID_BENCH_LINES"))
	if err != nil {
		t.Fatal(err)
	}

	b := startTimedHosts(t)
	t.Logf("%s", b.asRoot("docker version --format 'Docker {{.Server.Version}}'; docker compose version"))

	var results []lineTiming
	for _, via := range b.interfaces() {
		lines := slices.DeleteFunc(slices.Clone(timedLines), func(line timedLine) bool {
			return line.routes&via.route == 0 || !selected.MatchString(via.name+": "+line.name)
		})
		results = append(results, b.timeAll(via, lines)...)
	}

	if len(results) == 0 {
		t.Fatalf("no line matches %q, or all have failed", selected)
	}
	fmt.Print(timingTable(results))
}

// timedHosts is a server with both Docker and Colloid, and an operator's machine at a distance.
type timedHosts struct {
	dockerHost
	remote *cluster.Host
}

// timedSide is one of the two orchestrators. Each has its own copy of the projects, whose names end in its suffix.
type timedSide struct {
	suffix string
	port   int
}

var colloidSide, dockerSide = timedSide{"a", 8080}, timedSide{"b", 8081}

func startTimedHosts(t *testing.T) timedHosts {
	t.Helper()

	// Debian 13's engine, with the store that is its default and the faster one.
	store := imageStore{release: containerdStore.release, packages: containerdStore.packages}
	needDockerHostWith(t, store)
	f := startHostsWith(t, cluster.HostsOptions{Hosts: 2, Release: store.release, Packages: store.packages, Layout: cluster.Layout{
		Sites: []cluster.Site{{Hosts: 1}, {Hosts: 1}},
		Links: []cluster.Link{{Sites: [2]int{0, 1}, RoundTrip: 25 * time.Millisecond}},
	}})
	b := timedHosts{setUpDockerHost(f, store), f.host(2)}

	for _, s := range []timedSide{colloidSide, dockerSide} {
		f.write("bench/shop"+s.suffix+"/compose.yaml", fmt.Sprintf(timedShop, "shop"+s.suffix, s.port))
		f.write("bench/fleet"+s.suffix+"/compose.yaml", timedFleet("fleet"+s.suffix))
	}
	f.check(tarball.WriteToFile(f.path("bench/box.tar"), name.MustParseReference("localhost/box:1"), debimage.Image(t, v1.Config{})))
	f.shell("for host in host1 host2; do tar -cf - bench | ssh root@$host tar -C /srv --no-same-owner -xf -; done")
	f.onAll("cd /srv/bench; " + timedInputs)

	// The link serves only a project that has moved. Afterwards, Docker's own client comes first in the PATH.
	b.asRoot(`cd /srv/bench; cp /usr/bin/docker real-docker; docker load -i box.tar; colloid init localhost; colloid images load box.tar
		cd shopa; docker compose up -d; colloid up -d --from-docker=shopa --link-docker --accept no-backup
		install ../real-docker /usr/local/bin/docker`)

	b.connectRemote()
	return b
}

// connectRemote gives the operator's machine both clients, and the keys for the server.
func (b timedHosts) connectRemote() {
	b.t.Helper()
	b.shell(`ssh root@host2 'install -D /dev/stdin /usr/libexec/docker/cli-plugins/docker-compose' <` + dockerd.ComposePath() + `
		ssh root@host1 cat /usr/bin/colloid | ssh root@host2 install /dev/stdin /usr/bin/colloid
		ssh root@host1 cat .config/colloid/operator.key | ssh root@host2 install -D -m 600 /dev/stdin .config/colloid/operator.key
		ssh root@host2 install -D -m 600 /dev/stdin .ssh/id_ed25519 <id`)

	// Compose logs in once for each service, all at the same time.
	b.admitManyLogins()
	b.on(b.remote, `systemctl stop docker.socket docker containerd; echo StrictHostKeyChecking accept-new >.ssh/config
		colloid context set default root@`+b.Address.String())
}

// timedInterface is a route, with the variables that select each side's commands.
type timedInterface struct {
	name            string
	route           timedRoute
	host            *cluster.Host
	colloid, docker string
}

func (b timedHosts) interfaces() []timedInterface {
	const colloid, docker = "c=colloid d=colloid", "c='docker compose' d=docker"
	return []timedInterface{
		{"host", onHost, b.Host, colloid, docker},
		{"link", byLink, b.Host, "c='/usr/bin/docker compose' d=/usr/bin/docker", docker},
		{"SSH", overSSH, b.remote, colloid, docker + "; export DOCKER_HOST=ssh://root@" + b.Address.String()},
	}
}

// lineTiming has the medians of one line.
type lineTiming struct {
	timedLine
	via             string
	colloid, docker time.Duration
}

func (r lineTiming) ratio() float64 { return r.colloid.Seconds() / r.docker.Seconds() }

// timeAll returns the timings of the lines that succeed, and reports the others.
func (b timedHosts) timeAll(via timedInterface, lines []timedLine) (results []lineTiming) {
	b.t.Helper()

	// Another interface may have changed the projects, and a release is complete only after its probation.
	for _, isFleet := range []bool{false, true} {
		if slices.ContainsFunc(lines, func(line timedLine) bool { return line.isFleet == isFleet }) {
			_, err := b.runScript(via, b.sides(via, timedLine{run: "$c up --wait", isFleet: isFleet})+"colloid_side; docker_side")
			b.check(err)
		}
	}

	for _, line := range lines {
		result, err := b.time(via, line)
		if err != nil {
			b.t.Errorf("%s: %s: %v", via.name, line.name, err)
			continue
		}
		results = append(results, result)
	}
	return results
}

// sideFunction runs a line once, and prints its microseconds, and those of the machine's CPUs. It shows other output only on failure.
const sideFunction = `%s() (
	%s; i=/srv/bench db=shop%s_db address=%s port=%d; cd $i/%s
	exec 3>&1 >$i/output 2>&1 </dev/null; trap 'test $? = 0 || tail -c 2000 $i/output >&3' EXIT
	%s
	cpu; cpu_began=$cpu began=${EPOCHREALTIME/./}
	%s
	ended=${EPOCHREALTIME/./}; cpu
	%s
	echo $((ended - began)) $((cpu - cpu_began)) >&3
)
`

// sides returns the definitions of the shell functions colloid_side and docker_side.
func (b timedHosts) sides(via timedInterface, line timedLine) string {
	project := "shop"
	if line.isFleet {
		project = "fleet"
	}

	define := func(function, variables string, s timedSide) string {
		return fmt.Sprintf(sideFunction, function, variables, s.suffix, b.Address, s.port, project+s.suffix, line.before, line.run, line.after)
	}
	return `cpu() { read _ cpu <$group/cpu.stat; }; group=$(findmnt -nft cgroup2 -o TARGET)
		` + define("colloid_side", via.colloid, colloidSide) + define("docker_side", via.docker, dockerSide)
}

func (b timedHosts) runScript(via timedInterface, script string) (string, error) {
	ctx, cancel := context.WithTimeout(b.t.Context(), 5*time.Minute)
	defer cancel()

	return via.host.Run(ctx, cmdline.Format("bash -e -o pipefail -c %s", script))
}

// time runs a line on both sides in turn: three times, or up to nine if that takes less than two seconds.
func (b timedHosts) time(via timedInterface, line timedLine) (lineTiming, error) {
	goesOn := "round < 3 || (round < 9 && SECONDS < 2)"
	if line.isSlow {
		goesOn = "round < 1"
	}

	began := time.Now()
	output, err := b.runScript(via, b.sides(via, line)+"for ((round = 0; "+goesOn+"; round++)); do colloid_side; docker_side; done")
	if err != nil {
		return lineTiming{}, err
	}

	var wall, cpu [2][]time.Duration // of Colloid and of Docker
	for i, row := range strings.Split(output, "\n") {
		var elapsed, used time.Duration
		if _, err := fmt.Sscan(row, &elapsed, &used); err != nil {
			return lineTiming{}, fmt.Errorf("parse %q: %w", output, err)
		}
		wall[i%2] = append(wall[i%2], (elapsed * time.Microsecond).Round(100*time.Microsecond))
		cpu[i%2] = append(cpu[i%2], (used * time.Microsecond).Round(time.Millisecond))
	}

	middle := func(all []time.Duration) time.Duration { return slices.Sorted(slices.Values(all))[len(all)/2] }
	b.t.Logf("%s: %s: %v and %v; CPU %v and %v; %.0f s in all", via.name, line.name, wall[0], wall[1], middle(cpu[0]), middle(cpu[1]),
		time.Since(began).Seconds())
	return lineTiming{line, via.name, middle(wall[0]), middle(wall[1])}, nil
}

// timingTable returns the results as Markdown.
func timingTable(results []lineTiming) string {
	var table strings.Builder
	table.WriteString("\n| Operation | Through | Colloid | Docker | Ratio |\n|---|---|---|---|---|\n")

	var counted []lineTiming
	logSum := 0.0
	for _, r := range results {
		mark := " *"
		if !r.isExempt {
			mark = ""
			counted = append(counted, r)
			logSum += math.Log(r.ratio())
		}
		fmt.Fprintf(&table, "| %s%s | %s | %.3f s | %.3f s | %.2f |\n", r.name, mark, r.via, r.colloid.Seconds(), r.docker.Seconds(), r.ratio())
	}
	if len(counted) == 0 {
		return table.String()
	}

	worst := slices.MaxFunc(counted, func(a, b lineTiming) int { return cmp.Compare(a.ratio(), b.ratio()) })
	fmt.Fprintf(&table, "\nThe geometric mean of the %d ratios without * is %.2f. The highest is %.2f, for %s (%s).\n\n",
		len(counted), math.Exp(logSum/float64(len(counted))), worst.ratio(), worst.name, worst.via)
	return table.String()
}
