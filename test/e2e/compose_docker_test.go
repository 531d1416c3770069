package e2e

import (
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"golang.org/x/sys/unix"

	"colloid.net/internal/testenv"
	"colloid.net/ipc/api"
	"colloid.net/test/cluster"
	"colloid.net/test/differential"
)

// TestSameAsDocker runs the projects of package differential on one cell that requires signatures.
func TestSameAsDocker(t *testing.T) {
	testenv.Full(t)
	testenv.Needs(t, testenv.BlockDevices) // a project is given /dev/fuse
	// Not parallel: its subtests are, and would wait behind other tests while its cluster runs.
	hostPaths := differential.HostPaths(t)
	n := startNetworked(t, cluster.Options{Cells: 1}, nil)
	for name, image := range differential.Images(t) {
		n.registry.Push(t, name+":latest", image)
	}

	l := n.signedOperator("allow_unlimited true\nhost_network names-host\ndevice /dev/fuse\npath " + hostPaths + " project=paths\n")
	status, err := n.Cells[0].Status(t.Context())
	n.check(err)

	colloid := differential.Side{
		Environment: append(l.command(t.Context(), "").Env, "COMPOSE=colloid", "IMAGES="+n.in(""),
			"HOST_PATHS="+hostPaths, "HOST_NAME="+status.Cells[0].Hostname),
		InNetwork: n.Cells[0].Do,
	}

	for _, project := range differential.Projects(t) {
		t.Run(project, func(t *testing.T) {
			t.Parallel()
			colloid.Compare(t, project)
		})
	}
}

// signedOperator returns an admin who works on the host of a cluster of one cell, and may exec.
// policy is added to runnerd.policy.
func (n networked) signedOperator(policy string) *laptop {
	l := &laptop{t: n.t, cluster: n.Cluster, home: filepath.Join(n.Directory, "operator")}
	l.environment = []string{"COLLOID_SOCKET=" + n.Cells[0].Socket()}
	n.check(os.Mkdir(l.home, 0o755))

	l.shell("install -D -m 600 " + filepath.Join(n.Directory, "operator.key") + " ~/.config/colloid/operator.key")
	n.check(n.WritePolicy(0, n.basicPolicy(n.Cluster)+"exec *\n"+policy))
	return l
}

const enduringProject = `name: shop
x-service: &service {image: %q, restart: always, stop_signal: SIGKILL}
services:
  worker: {<<: *service, command: sh -c "echo run; sleep 11"}
  sick: {<<: *service, command: sh -c "echo run; sleep 1000", healthcheck: {test: test ! -e /tmp/sick, interval: 2s}}
`

// A worker that exits in order to be restarted is no crash loop, and an unhealthy service is left running.
func TestComposeRestartsLikeDocker(t *testing.T) {
	testenv.Full(t)
	t.Parallel()
	f := startThreeHosts(t)
	f.write("compose.yaml", fmt.Sprintf(enduringProject, f.n.in("idle:1")))
	f.shell("colloid up --wait sick; colloid exec sick -- busybox touch /tmp/sick; colloid up -d")

	// With a growing delay, the eighth run would begin four minutes after the seventh.
	for run := 1; run <= 8; run++ {
		f.until(fmt.Sprintf("colloid logs worker | grep run | sed -n %dp", run), "run")
	}

	f.shell("test $(colloid logs sick | grep -c run) = 1; colloid exec sick -- busybox ls /tmp/sick")
	for _, cell := range f.n.Cells {
		status, err := cell.Status(t.Context())
		f.check(err)
		if alarmMentions(status, "shop-worker") {
			t.Errorf("alarms: %v", status.Alarms)
		}
	}
}

const countingProject = `name: shop
services:
  app:
    image: %q
    command: sh -c "echo >>/tmp/starts; echo >>/owned/starts; echo starts $$(cat /tmp/starts /owned/starts | wc -l); sleep 1000"
    environment: [VERSION]
    stop_signal: SIGKILL
    deploy: {update_config: {monitor: 1s}}
`

// Neither a restart nor an update may move a service away from its files, and they survive a restart of all daemons.
// The image is given by its digest. Its VOLUME stays on the host, because the service is first deployed with two containers.
func TestComposeFilesStayWithTheirService(t *testing.T) {
	testenv.Full(t)
	t.Parallel()
	n := startNetworked(t, cluster.Options{Cells: 2}, nil)
	n.reportOnFailure("shop")
	digest := n.registry.Push(t, "volume:1", differential.Images(t)["volume"])

	file := filepath.Join(t.TempDir(), "compose.yaml")
	n.check(os.WriteFile(file, fmt.Appendf(nil, countingProject, n.in("volume@"+digest.String())), 0o644))
	n.prints(0, "VOLUME /owned stays on one host", "up", "-f", file, "--no-start", "--scale", "app=2")
	n.run(n.Cells[0], 0, "up", "-f", file, "--wait")
	n.prints(0, "VOLUME /owned stays on one host", "status")
	n.run(n.Cells[0], 0, "restart", "shop", "--wait")
	n.logs("shop-app", "starts 4")

	n.run(n.Cells[0], 0, "stop", "shop", "--wait")
	for _, cell := range n.Cells {
		n.check(cell.Kill())
	}
	for _, cell := range n.Cells {
		n.check(cell.Start(t.Context()))
	}
	for _, cell := range n.Cells {
		n.check(cell.WaitActive(t.Context(), waitTimeout))
	}

	n.deploy(fmt.Sprintf("spread everywhere { image %s; replicas all }", n.in("idle:1")))
	n.awaitReadyCount("spread.everywhere", 2)
	n.run(n.Cells[0], 0, "start", "shop", "--wait")
	n.logs("shop-app", "starts 6")

	n.run(n.Cells[0], 0, "up", "-f", file, "--wait", "--set", "VERSION=2")
	n.logs("shop-app", "starts 5")
}

func TestComposeFilesAfterAPowerCutAndAFullDisk(t *testing.T) {
	testenv.Full(t)
	t.Parallel()
	n := startNetworked(t, cluster.Options{Cells: 1}, nil)
	n.reportOnFailure("shop")
	n.registry.Push(t, "volume:1", differential.Images(t)["volume"])
	f := remoteFixture{n.signedOperator(""), n}

	// The disk is mounted before each boot, because the harness unmounts whatever a killed cell leaves.
	cell, disk := n.Cells[0], t.TempDir()
	state := filepath.Join(cell.Directory, "runnerd")
	n.check(unix.Mount("colloid-e2e", disk, "tmpfs", 0, "size=128m"))
	t.Cleanup(func() { _ = unix.Unmount(disk, unix.MNT_DETACH) })
	boot := func() {
		n.check(unix.Mount(disk, state, "", unix.MS_BIND, ""))
		n.check(unix.Mount("", state, "", unix.MS_PRIVATE, ""))
		n.check(forgetBoot(cell))
		n.check(cell.PowerOn(t.Context()))
		n.check(cell.WaitActive(t.Context(), waitTimeout))
	}

	n.check(cell.PowerOff())
	f.shell("cp -a " + state + "/. " + disk)
	boot()

	const count = "echo $(colloid exec app -- grep -c '' /tmp/starts /owned/starts)"
	f.write("compose.yaml", fmt.Sprintf(countingProject, n.in("volume:1")))
	f.shell("colloid up --no-start --scale app=2; colloid up --wait") // the image's VOLUME stays on the host
	n.check(cell.PowerOff())
	boot()
	f.until(count, "/tmp/starts:2 /owned/starts:2")

	// At full speed, the writer could fill this small disk in memory between two checks.
	f.shell("colloid exec app -- sh -c 'while head -c 100000 /dev/zero >>/tmp/filler; do sleep 0.005; done' || true")
	n.await(cell, "the alarm", hasCriticalAlarm(api.AlarmWorkloadFillingDisk, "/tmp/filler"))
	f.shell("colloid start app; colloid exec app -- rm /tmp/filler")
	f.until(count, "/tmp/starts:3 /owned/starts:3")
}

const migratingProject = `name: shop
x-service: &service {image: %q, stop_signal: SIGKILL, deploy: {update_config: {monitor: 1s}}}
services:
  db:
    <<: *service
    command: sh -c "sleep 3; exec httpd -f -h /www"
    healthcheck: {test: pidof httpd, interval: 1s, retries: 60}
    volumes: [/www]
  migrate:
    <<: *service
    command: sh -c "sleep 2; wget -O- http://db/schema"
    depends_on: {db: {condition: service_healthy}}
  web: {<<: *service, depends_on: {migrate: {condition: service_completed_successfully}}}
  once: {<<: *service, command: sh -c "echo >>/tmp/runs; echo run $$(wc -l </tmp/runs)"}
`

func TestStartAndRestartRunAMigrationAgain(t *testing.T) {
	testenv.Full(t)
	t.Parallel()
	n := startNetworked(t, cluster.Options{Cells: 1}, nil)
	n.reportOnFailure("shop")
	n.registry.Push(t, "box:1", differential.Images(t)["box"])
	f := remoteFixture{n.signedOperator(""), n}
	f.write("compose.yaml", fmt.Sprintf(migratingProject, n.in("box:1")))

	f.shell("! colloid up --wait", "shop-migrate")
	f.shell("colloid exec db -- touch /www/schema; colloid stop shop --wait; colloid start shop --wait")
	f.until("colloid logs once", "run 2")
	f.shell("colloid restart shop --wait")
	f.shell("colloid up -d", "shop-migrate unchanged", "shop-web unchanged")
}

func TestEditsKeepAServiceWithItsImageVolume(t *testing.T) {
	testenv.Full(t)
	t.Parallel()
	n := startNetworked(t, cluster.Options{Cells: 2}, nil)
	n.registry.Push(t, "volume:1", differential.Images(t)["volume"])

	file := filepath.Join(t.TempDir(), "compose.yaml")
	write := func(line string) {
		n.check(os.WriteFile(file, fmt.Appendf(nil, countingProject+"    %s\n", n.in("volume:1"), line), 0o644))
	}

	write("")
	n.run(n.Cells[0], 0, "up", "-f", file, "--no-start", "--scale", "app=2") // the image's VOLUME stays on the host
	n.run(n.Cells[0], 0, "up", "-f", file, "--wait")
	n.run(n.Cells[0], 0, "stop", "shop", "--wait")
	n.run(n.Cells[0], 0, "start", "shop", "--wait")
	n.logs("shop-app", "starts 4")
	n.prints(0, "unchanged", "up", "-d", "-f", file)

	write("volumes: [/other]")
	n.fails(n.Cells[0], 2, "may move the service to another host", "up", "-d", "-f", file)
	write("volumes: [/owned]")
	n.fails(n.Cells[0], 2, "would not have the data", "up", "-d", "-f", file)
}

func TestLargeServiceFailsOver(t *testing.T) {
	testenv.Full(t)
	t.Parallel()
	f := startThreeHosts(t)
	f.n.reportOnFailure("shop")
	f.n.registry.Push(t, "box:1", differential.Images(t)["box"])

	var volumes, ports strings.Builder
	for i := 100; i < 228; i++ {
		fmt.Fprintf(&volumes, "/www/a-long-name-for-directory-%d, ", i)
		fmt.Fprintf(&ports, `"19%d:80", `, i)
	}

	f.write("compose.yaml", fmt.Sprintf(`name: shop
services:
  app:
    image: %q
    command: httpd -f -h /www
    stop_signal: SIGKILL
    environment: [VERSION]
    volumes: [%s]
    ports: [%s]
    x-colloid: {group: shop-data}
`, f.n.in("box:1"), &volumes, &ports))

	const file = "/a-long-name-for-directory-227/file"
	f.shell("colloid up --wait; colloid exec app -- sh -c 'echo written >/www" + file + "'")
	f.shell("VERSION=2 colloid up --wait; colloid rollback shop --yes --wait")

	owner, err := cluster.WaitVolume(t.Context(), f.n.Cells, "shop-data-0", "ok")
	f.check(err)
	f.check(owner.PowerOff())
	for _, cell := range f.n.Running() {
		f.until(fmt.Sprintf("curl -sm 5 %s:19227%s", cell.Address, file), "written")
	}
}

// bpfd cannot exempt containers from Docker's policy in these cases, so all cells must name a remedy that works.
func TestDockerPolicyThatNeedsTheOperator(t *testing.T) {
	testenv.Full(t)
	needFirewalls(t)
	t.Parallel()
	for name, shell := range map[string]string{
		"ufw":    "",
		"legacy": `iptables() { iptables-legacy "$@"; }; ip6tables() { ip6tables-legacy "$@"; }; `,
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			n := startNetworked(t, cluster.Options{Cells: 2}, nil)
			client, service := n.pair(0, 1)
			if name == "ufw" {
				n.check(client.cell.StartFirewall(t.Context(), cluster.UFW))
			}
			n.administer(client.cell, shell+`for t in iptables ip6tables; do
				$t -N DOCKER-USER; $t -I FORWARD -j DOCKER-USER; $t -P FORWARD DROP; done`)

			var remedy string
			for _, cell := range []*cluster.Cell{n.Cells[1], client.cell} {
				n.await(cell, "the firewall alarm", func(s *api.Status) bool {
					_ = echoFrom(client.do, "tcp", service[0], 8) // the alarm needs traffic
					for _, alarm := range s.Alarms {
						if alarm.Code == api.AlarmNetworkFirewall {
							_, remedy, _ = strings.Cut(alarm.Hint, "on the host: ")
							return true
						}
					}
					return false
				})
			}

			n.deploy(fmt.Sprintf("spread later { image %s; replicas 2; oversubscribe true }", n.in("idle:1")))
			n.await(n.Cells[1], "both new replicas on the other cell", func(s *api.Status) bool {
				w, err := workloadOf(s, "spread.later")
				return err == nil && w.Ready == 2 && w.Instances[0].Cell == w.Instances[1].Cell
			})

			const withoutSystemd = "mount -t tmpfs none /etc/systemd; systemctl() { :; }; "
			n.administer(client.cell, withoutSystemd+shell+remedy)
			n.reaches(client.do, service...)
		})
	}
}

func TestReservationsDecidePlacement(t *testing.T) {
	testenv.Full(t)
	t.Parallel()
	f := start(t, 1)
	for name, reservation := range map[string]string{"cpu": "reserve_cpu 4000", "memory": "reserve_mem 1000gb"} {
		f.run(f.Cells[0], 0, "apply", "-f", f.file(fmt.Sprintf("spread %s { process %s; %s }", name, f.Program("hello"), reservation)))
	}

	f.awaitOutput("explain cpu", "more millicores")
	f.awaitOutput("explain memory", "more memory")
}
