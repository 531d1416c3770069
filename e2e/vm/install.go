package main

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"net/http"
	"os"
	"strings"
	"sync"
	"time"
)

// site serves a page that it writes once to its volume, and notes there each graceful stop.
const site = `stateful site {
	image localhost/box:1
	command sh -c "cd /data; [ -e index.html ] || date >index.html; trap 'sleep 1; date >>stops; exit' TERM; httpd -f -p 8080 & wait"
	volume data /data
	vip 192.168.77.100:8080
	mem 64mb
	health http 8080 / interval=2s timeout=2s
}`

var machines = []machine{1, 2}

// scenario runs steps until the first error, after which its methods do nothing.
type scenario struct {
	ctx   context.Context
	err   error
	page  string // the content of the volume
	clean string // kernelState before installation
}

func installScenario(parent context.Context, work string, k kernel) error {
	running, stop := context.WithCancel(parent)
	var exited sync.WaitGroup
	defer exited.Wait()
	defer stop()
	if err := shell(running, "ip link add lan up type bridge; ip address add 192.168.77.254/24 dev lan"); err != nil {
		return err
	}
	for _, m := range machines {
		qemu, err := m.start(running, work, k)
		if err != nil {
			return err
		}
		exited.Go(func() { _ = qemu.Wait() })
	}
	ctx, cancel := context.WithTimeout(running, *timeout)
	defer cancel()
	s := &scenario{ctx: ctx}
	for _, step := range []struct {
		name string
		run  func()
	}{
		{"install", s.install}, {"deploy", s.deploy}, {"upgrade and downgrade", s.upgrade},
		{"reboot", s.reboot}, {"mask", s.mask}, {"purge", s.purge},
	} {
		began := time.Now()
		if step.run(); s.err != nil {
			diagnose(running, work, s.err)
			return fmt.Errorf("%s: %w", step.name, s.err)
		}
		fmt.Printf("vm: %s: ok, %.0f s\n", step.name, time.Since(began).Seconds())
	}
	return nil
}

func diagnose(running context.Context, work string, cause error) {
	ctx, cancel := context.WithTimeout(running, time.Minute)
	defer cancel()
	for _, m := range machines {
		output, _ := m.run(ctx, "journalctl -q -n 50 -u 'colloid*'; colloid status")
		console, _ := os.ReadFile(fmt.Sprint(work, "/console", int(m)))
		fmt.Printf("vm: node%d:\n%s\n%s\n", m, console[max(0, len(console)-1000):], output)
	}
	if *keep {
		fmt.Printf("vm: %v\nvm: kept; connect with: nsenter -n -t %d busybox nc %s 23\n", cause, os.Getpid(), machines[0].address())
		<-running.Done()
	}
}

func (s *scenario) on(m machine, script string) (output string) {
	if s.err == nil {
		output, s.err = m.run(s.ctx, script)
	}
	return output
}

func (s *scenario) all(script string) string { return s.on(1, script) + "\n" + s.on(2, script) }

func (s *scenario) same(what, got, want string) {
	if s.err == nil && got != want {
		s.err = fmt.Errorf("%s: got\n%s\nwant\n%s", what, got, want)
	}
}

func (s *scenario) eventually(try func() (string, error)) string {
	for deadline := time.Now().Add(*timeout / 3); s.err == nil; time.Sleep(time.Second) {
		output, err := try()
		if err == nil {
			return output
		}
		if s.ctx.Err() != nil || time.Now().After(deadline) {
			s.err = err
		}
	}
	return ""
}

// await repeats a script on each machine until it succeeds.
func (s *scenario) await(script string) {
	for _, m := range machines {
		s.eventually(func() (string, error) { return m.run(s.ctx, script) })
	}
}

// get requests a path from the site, on a new connection.
func get(path string) (string, error) {
	client := http.Client{Timeout: 10 * time.Second, Transport: &http.Transport{DisableKeepAlives: true}}
	response, err := client.Get("http://192.168.77.100:8080" + path)
	if err != nil {
		return "", err
	}
	defer response.Body.Close()
	if response.StatusCode != http.StatusOK {
		return "", errors.New(path + ": " + response.Status)
	}
	body, err := io.ReadAll(response.Body)
	return string(body), err
}

func (s *scenario) fetch(path string) string {
	return s.eventually(func() (string, error) { return get(path) })
}

const (
	// kernelState lists what removal must restore. systemd's own BPF programs are attached to cgroups.
	kernelState = `ls /sys/class/net /sys/fs/bpf; ip -br -4 address; ip route; ip rule; ip -6 rule; nft list ruleset
		tc qdisc; bpftool prog | sed -n '/^[0-9]/{/cgroup_\|lsm/!p}'; sed -n /colloid/p /proc/mounts
		ps -eo comm | sed -n '/meshd\|runnerd\|bpfd\|volumed\|gwd\|httpd/p'`
	healthy = `status=$(colloid status -o json); test "$(echo "$status" | grep -c '"state": "alive"')" = 2
		! echo "$status" | grep -B1 '"connected": false'`
	pids = "pgrep httpd || true"
)

func (s *scenario) install() {
	s.await("systemctl is-system-running --wait")
	s.clean = s.all(kernelState)
	s.on(1, `cp -r /root/v1 /tmp/bad; echo >>$(ls /tmp/bad/*.deb); sh /tmp/bad/install.sh /tmp/bad 2>&1 | grep mismatch
		test ! -e /usr/bin/colloid`)
	s.all("sh /root/v1/install.sh /root/v1; colloid doctor")
	s.same("systemd-analyze verify", s.on(1, "systemd-analyze verify --man=no /usr/lib/systemd/system/colloid*"), "")
	s.on(2, "! colloid connect --wait 0 "+machines[0].address())
	token := s.on(1, `umask 077; colloid token --generate 2>/dev/null | tee /etc/colloid/join-token
		systemctl restart colloid-meshd`)
	s.on(2, "colloid connect "+machines[0].address()+"#"+token)
	s.await(healthy)
	s.on(1, "setpriv --reuid nobody --groups colloid colloid status; ! setpriv --reuid nobody --groups colloid colloid lock")
	fmt.Println(s.on(1, `ps -o rss= -p "$(systemctl show -P MainPID 'colloid-*.service' | xargs)" |
		awk '{ sum += $1 } END { printf "BENCH idle_cell_rss_mb %.0f", sum / 1024 }'`))
}

func (s *scenario) deploy() {
	s.all(`printf 'interface eth0\npool 192.168.77.96/28\n' | tee -a /etc/colloid/gwd.policy /etc/colloid/bpfd.policy
		colloid policy check; colloid image load /root/box.tar`)
	s.eventually(func() (string, error) { return machines[0].run(s.ctx, "colloid apply -f - <<'EOF'\n"+site+"\nEOF") })
	s.page = s.fetch("/")
	s.on(1, "colloid volume snapshot site")
	s.await("colloid volumes | grep ' ok .*node., node'")
	s.await(healthy)
}

func (s *scenario) upgrade() {
	before := s.all(pids)
	ctx, stop := context.WithCancel(s.ctx)
	var load sync.WaitGroup
	var requests int
	var failures []error
	load.Go(func() {
		for ; ctx.Err() == nil; time.Sleep(100 * time.Millisecond) {
			requests++
			if _, err := get("/"); err != nil {
				failures = append(failures, fmt.Errorf("%s: %w", time.Now().UTC().Format(time.TimeOnly), err))
			}
		}
	})
	for _, version := range []string{"2", "1"} {
		for _, m := range machines {
			s.on(m, fmt.Sprintf("sh /root/v%s/install.sh /root/v%[1]s", version))
			s.await(healthy)
			s.on(m, "colloid version | grep 'meshd 0.0."+version+"'; colloid status | grep 'runnerd 0.0."+version+"'")
		}
	}
	stop()
	load.Wait()
	fmt.Printf("vm: %d of %d requests failed\n", len(failures), requests)
	s.err = cmp.Or(s.err, errors.Join(failures[:min(len(failures), 10)]...))
	s.same("workload PIDs after the downgrade", s.all(pids), before)
	for _, m := range machines {
		s.on(m, "systemctl restart colloid.target")
		s.await(healthy)
	}
	s.same("workload PIDs after a restart", s.all(pids), before)
	s.same("memory limit", strings.TrimSpace(s.all("cat /sys/fs/cgroup/colloid/*/memory.max 2>/dev/null || true")), "67108864")
	s.all("! journalctl -q -u 'colloid*' | grep 'Failed with result'")
}

func (s *scenario) reboot() {
	s.all("touch /run/old; systemd-run --on-active=1 --timer-property=AccuracySec=100ms systemctl reboot")
	s.await("test ! -e /run/old\n" + healthy)
	s.same("volume after the reboot", s.fetch("/"), s.page)
	s.fetch("/stops")
}

func (s *scenario) mask() {
	s.on(2, `systemctl mask --now colloid-bpfd.socket colloid-bpfd.service; systemctl restart colloid-meshd
		colloid status | grep -A1 'bpfd not connected' | grep 'cluster network'
		systemctl unmask colloid-bpfd.socket colloid-bpfd.service; systemctl restart colloid.target`)
	s.await(healthy)
}

func (s *scenario) purge() {
	s.all("dpkg --purge colloid | grep kept; test ! -e /usr/lib/colloid")
	s.same("kernel state", s.all(kernelState), s.clean)
	if kept := s.all("find /var/lib/colloid -name index.html -exec cat {} +"); !strings.Contains(kept+"\n", s.page) {
		s.same("volume after the purge", kept, s.page)
	}
}
