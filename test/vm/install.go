package main

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"net/http"
	"os"
	"os/exec"
	"slices"
	"strings"
	"sync"
	"syscall"
	"time"
)

// site serves a page that it writes once to its volume, and notes there each graceful stop.
const site = `stateful site {
	image localhost/box:1
	command sh -c "cd /data; [ -e index.html ] || date >index.html; trap 'sleep 1; date >>stops; exit' TERM; httpd -f -p 8080 & wait"
	volume data /data
	vip 192.168.77.100:8080
	mem 64mb
	health http 8080 / interval=10s timeout=10s
}
spread tunneled {
	image localhost/box:1
	command sh -c "mkdir -p /tmp; cat /proc/sys/kernel/random/uuid >/tmp/index.html; exec httpd -f -v -p 8080 -h /tmp"
	replicas 2
	stop_grace 1s
	vip 192.168.77.100:8081 target=8080 path=tunnel
	mem 64mb
}`

const (
	siteURL   = "http://192.168.77.100:8080"
	tunnelURL = "http://192.168.77.100:8081"
)

// scenario runs steps until the first error, after which its methods do nothing.
type scenario struct {
	ctx      context.Context
	err      error
	failures error
	work     string
	boot     func(machine)
	machines []machine // those that have booted
	token    string
	page     string             // the content of the volume
	clean    map[machine]string // kernelState before installation
}

func installScenario(parent context.Context, work string, k kernel) error {
	running, stop := context.WithCancel(parent)
	var exited sync.WaitGroup
	defer exited.Wait()
	defer stop()

	ctx, cancel := context.WithTimeout(running, *timeout)
	defer cancel()

	s := &scenario{ctx: ctx, work: work, clean: map[machine]string{}}
	s.err = errors.Join(os.WriteFile(work+"/node", nodeScript, 0o755), shell(running, `echo $PPID >"$1/pid"
		ip link set lo up; ip link add lan up type bridge; ip address add 192.168.77.254/24 dev lan`, work))

	s.boot = func(m machine) {
		qemu, err := m.start(running, work, k)
		s.err = cmp.Or(s.err, err)
		if err == nil {
			s.machines = append(s.machines, m)
			exited.Go(func() { _ = qemu.Wait() })
		}
	}

	s.boot(1)
	if !singleHost() {
		s.boot(2)
	}

	if *manual {
		if !singleHost() {
			s.boot(3)
		}
		s.await(booted)
		if s.err == nil {
			s.hold(running)
		}
		return s.err
	}

	for _, step := range s.steps() {
		if !step.selected() {
			continue
		}

		began := time.Now()
		step.run()
		if s.err != nil {
			s.diagnose(running)
			return fmt.Errorf("%s: %w", step.name, s.err)
		}

		fmt.Printf("vm: %s: done, %.0f s\n", step.name, time.Since(began).Seconds())
	}

	if s.failures != nil {
		s.diagnose(running)
	}

	return s.failures
}

// step is a part of the scenario. All steps need install. The steps after join need that too, restart and purge
// need deploy, and the steps of synchronous volumes need sync-deploy.
//
// A step belongs here only if it needs Linux 6.1, cgroup v2 or a kernel that it may harm. The others are end-to-end tests.
type step struct {
	name string
	run  func()
}

func (s *scenario) steps() []step {
	switch {
	case *arm64:
		return s.arm64Steps()
	case *rpm:
		return s.rpmSteps()
	}

	steps := []step{{"install", s.install}, {"deploy", s.deploy}, {"restart", s.restart}, {"join", s.join}}
	for name := range strings.FieldsSeq("deploy power_cut grow short_memory hostile_superblock") {
		steps = append(steps, step{"sync-" + name, func() { s.syncVolumes(name) }})
	}

	return append(steps, step{"purge", s.purge})
}

// selected applies -only and -skip, in which "sync" stands for all steps of synchronous volumes.
func (s step) selected() bool {
	family, _, _ := strings.Cut(s.name, "-")
	listed := func(list string) bool {
		names := strings.Split(list, ",")
		return slices.Contains(names, s.name) || slices.Contains(names, family)
	}
	return (*only == "" || listed(*only)) && !listed(*skip)
}

func (s *scenario) diagnose(running context.Context) {
	if running.Err() != nil {
		return // the interruption has ended the machines
	}

	for _, m := range s.machines {
		ctx, cancel := context.WithTimeout(running, time.Minute)
		output, err := m.run(ctx, "set +e; journalctl -q -n 100 -u 'colloid*'; dmesg | tail; colloid status; true")
		cancel()
		if err != nil {
			output = err.Error()
		}

		console, _ := os.ReadFile(fmt.Sprint(s.work, "/console", int(m)))
		fmt.Printf("vm: node%d:\n%s\n%s\n", m, console[max(0, len(console)-1000):], output)
	}

	if *keep {
		fmt.Printf("vm: %v\n", errors.Join(s.failures, s.err))
		s.hold(running)
	}
}

func (s *scenario) hold(running context.Context) {
	fmt.Printf("vm: running until interrupted; use %s/node N COMMAND|off|on\n", s.work)
	<-running.Done()
}

func (s *scenario) on(m machine, script string) (output string) {
	if s.err == nil {
		output, s.err = m.run(s.ctx, script)
	}
	return output
}

// all runs a script on all machines at once.
func (s *scenario) all(script string) string {
	if s.err != nil {
		return ""
	}

	outputs, errs := make([]string, len(s.machines)), make([]error, len(s.machines))
	var group sync.WaitGroup
	for i, m := range s.machines {
		group.Go(func() { outputs[i], errs[i] = m.run(s.ctx, script) })
	}

	group.Wait()
	s.err = errors.Join(errs...)
	return strings.Join(outputs, "\n")
}

// report fails the scenario but lets it continue, because a run is expensive.
func (s *scenario) report(err error) {
	if err != nil {
		fmt.Println("vm: FAILED:", err)
		s.failures = errors.Join(s.failures, err)
	}
}

func (s *scenario) same(what, got, want string) {
	if s.err == nil && got != want {
		s.report(fmt.Errorf("%s: got\n%s\nwant\n%s", what, got, want))
	}
}

// eventually pauses for as long as each attempt took, so that polling does not starve an emulated CPU.
func (s *scenario) eventually(try func() (string, error)) string {
	for deadline := time.Now().Add(*timeout / 3); s.err == nil; {
		began := time.Now()
		output, err := try()
		if err == nil {
			return output
		}
		if s.ctx.Err() != nil || time.Now().After(deadline) {
			s.err = err
			break
		}

		time.Sleep(min(time.Since(began), 15*time.Second) + 3*time.Second)
	}

	return ""
}

// await repeats a script on each machine until it succeeds.
func (s *scenario) await(script string) {
	for _, m := range s.machines {
		s.eventually(func() (string, error) { return m.run(s.ctx, script) })
	}
}

// get requests a URL on a new connection.
func get(url string) (string, error) {
	client := http.Client{Timeout: 10 * time.Second, Transport: &http.Transport{DisableKeepAlives: true}}
	response, err := client.Get(url)
	if err != nil {
		return "", err
	}
	defer response.Body.Close()

	if response.StatusCode != http.StatusOK {
		return "", errors.New(url + ": " + response.Status)
	}

	body, err := io.ReadAll(response.Body)
	return string(body), err
}

func (s *scenario) fetch(url string) string {
	return s.eventually(func() (string, error) { return get(url) })
}

const (
	// kernelState lists what removal must restore. systemd's own BPF programs are attached to cgroups.
	kernelState = `ls /sys/class/net /sys/fs/bpf; ip -br -4 address; ip route; ip rule; ip -6 rule; nft list ruleset
		tc filter show dev eth0 ingress; tc filter show dev eth0 egress
		bpftool prog | sed -n '/^[0-9]/{/cgroup_\|lsm/!p}'; sed -n /colloid/p /proc/mounts
		ps -eo comm | sed -n '/meshd\|runnerd\|bpfd\|volumed\|^blockd\|mountd\|gwd\|httpd/p'`
	pids   = `ps -C httpd -o pid=,ppid= | awk '{ parent[$1] = $2 } END { for (p in parent) if (!(parent[p] in parent)) print p }' | sort`
	booted = "systemctl is-system-running --wait"
	// usesIOUring fails if the package was built without io_uring, or if its unit forbids it.
	usesIOUring = "colloid status --verbose | grep 'io_uring ('"
	configure   = `printf 'interface eth0\npool 192.168.77.96/28\n' | tee -a /etc/colloid/gwd.policy /etc/colloid/bpfd.policy
		colloid cluster policy check; colloid images load /root/box.tar`
)

// healthy returns a script that succeeds if all machines are alive and all helpers are connected.
func (s *scenario) healthy() string {
	return fmt.Sprintf(`status=$(colloid status -o json); test "$(echo "$status" | grep -c '"state": "alive"')" = %d
		! echo "$status" | grep -B1 '"connected": false\|is restarting'`, len(s.machines))
}

func (s *scenario) install() {
	s.await(booted)
	s.clean[1], s.clean[2] = s.on(1, kernelState), s.on(2, kernelState)
	s.all("sh /root/v1/install.sh /root/v1")
	s.await("colloid doctor")
	s.token = s.on(1, `umask 077; colloid cluster token --generate 2>/dev/null | tee /etc/colloid/join-token
		systemctl restart colloid-meshd`)
	s.on(2, "colloid connect "+machine(1).address()+"#"+s.token)
	s.await(s.healthy())
	s.on(1, usesIOUring)
	fmt.Println(s.on(1, `ps -o rss= -p "$(cat /sys/fs/cgroup/colloid.slice/colloid-*.service/cgroup.procs | xargs)" |
		awk '{ sum += $1 } END { printf "BENCH idle_cell_rss_mb %.0f", sum / 1024 }'`))
	s.all(configure)
}

func (s *scenario) deploy() {
	s.eventually(func() (string, error) { return machine(1).run(s.ctx, "colloid apply -f - <<'EOF'\n"+site+"\nEOF") })
	s.page = s.fetch(siteURL)
	backends := map[string]bool{}

	s.eventually(func() (string, error) {
		page, err := get(tunnelURL)
		if err == nil {
			backends[page] = true
		}
		if len(backends) < 2 {
			return "", cmp.Or(err, errors.New("only one backend answers through the tunnel"))
		}
		return "", nil
	})

	s.await("bpftool prog | grep sched_cls")
	s.on(1, "colloid volumes snapshot site")
	s.await("colloid volumes | grep ' ok .*node., node'")
	s.await(s.healthy())
}

// underLoad checks that action fails no request and restarts no workload.
func (s *scenario) underLoad(action func(), urls ...string) {
	before := s.all(pids)
	ctx, stop := context.WithCancel(s.ctx)
	var load sync.WaitGroup
	var requests int
	var failures []error
	var slowest time.Duration

	load.Go(func() {
		for ; ctx.Err() == nil; time.Sleep(500 * time.Millisecond) {
			requests++
			began := time.Now()
			if _, err := get(urls[requests%len(urls)]); err != nil {
				failures = append(failures, fmt.Errorf("%s: %w", began.UTC().Format(time.TimeOnly), err))
			}
			slowest = max(slowest, time.Since(began))
		}
	})

	action()
	stop()
	load.Wait()
	fmt.Printf("vm: %d of %d requests failed; the slowest took %.1f s\n", len(failures), requests, slowest.Seconds())
	s.report(errors.Join(failures[:min(len(failures), 10)]...))
	s.same("workload PIDs", s.all(pids), before)
}

func (s *scenario) switchTo(m machine, version string) {
	s.on(m, fmt.Sprintf("sh /root/v%s/install.sh /root/v%[1]s", version))
	s.await(s.healthy())
	s.on(m, "colloid version | grep 'meshd 0.0."+version+"'; colloid status --verbose | grep 'runnerd 0.0."+version+"'")
}

// restart checks that systemd can restart the units while their workloads have limits in cgroup v2.
func (s *scenario) restart() {
	before := s.all(pids)
	for _, m := range s.machines {
		s.on(m, "systemctl restart colloid.target")
		s.await(s.healthy())
	}

	s.same("workload PIDs after a restart", s.all(pids), before)
	s.same("memory limit", strings.TrimSpace(s.all("cat /sys/fs/cgroup/colloid/*/memory.max | uniq")), "67108864\n67108864")
	s.same("failed units", strings.TrimSpace(s.all("journalctl -q -u 'colloid*' | sed -n '/Failed with result/p'")), "")
}

// join adds a third machine.
func (s *scenario) join() {
	s.boot(3)
	s.await(booted)
	s.clean[3] = s.on(3, kernelState)
	s.on(3, "sh /root/v1/install.sh /root/v1; colloid connect "+machine(1).address()+"#"+s.token)
	s.await(s.healthy())
	s.on(3, configure)
}

// runScript runs a script on this host, with the work directory and one more argument, and shows its output.
func (s *scenario) runScript(script, argument string) error {
	command := exec.CommandContext(s.ctx, "sh", "-euc", script, "sh", s.work, argument)
	command.Stdout = os.Stdout
	command.Stderr = os.Stderr
	command.SysProcAttr = &syscall.SysProcAttr{Setpgid: true}
	command.Cancel = func() error { return syscall.Kill(-command.Process.Pid, syscall.SIGKILL) } // with its children
	return command.Run()
}

// syncVolumes runs one step of sync.sh.
func (s *scenario) syncVolumes(name string) {
	if err := s.runScript(syncScript, name); name == "deploy" {
		s.err = err
	} else if err != nil {
		s.report(fmt.Errorf("sync-%s: %w", name, err))
	}
	s.await(s.healthy())
}

// purge also checks the BPF programs, which only a kernel of its own can tell from those of other machines.
func (s *scenario) purge() {
	s.all("dpkg --purge colloid | grep kept; test ! -e /usr/lib/colloid")
	for _, m := range s.machines {
		s.same("kernel state", s.on(m, kernelState), s.clean[m])
	}
	if kept := s.all("find /var/lib/colloid -name index.html -exec cat {} +"); !strings.Contains(kept+"\n", s.page) {
		s.same("volume after the purge", kept, s.page)
	}
}
