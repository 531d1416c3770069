package main

// The scenarios in this file need only one machine. They cover the packages that the cluster scenario does not use.

// singleHost reports whether the selected scenario is one of them.
func singleHost() bool { return *arm64 || *rpm }

// notes serves a page that it writes once to its volume, and notes there each graceful stop.
const notes = `stateful notes {
	image localhost/box:1
	command sh -c "cd /data; [ -e index.html ] || date >index.html; trap 'date >>stops; exit' TERM; httpd -f -p 8080 & wait"
	volume data /data
	port 8090:8080
	vip 192.168.77.100:8080
	mem 64mb
}`

const (
	notesURL       = "http://192.168.77.1:8090"
	notesDirectory = "/var/lib/colloid/volumed/groups/notes-0/live/data"
)

// arm64Steps runs each part of Colloid that depends on the architecture: system call filters, io_uring, the helpers'
// rings, BPF programs and the Wasm compiler. All steps need install; snapshot and purge need container.
func (s *scenario) arm64Steps() []step {
	return []step{
		{"install", s.installAlone},
		{"container", s.runContainer},
		{"snapshot", s.restoreSnapshot},
		{"bpf", s.runBPF},
		{"wasm", s.runModule},
		{"purge", func() { s.remove("dpkg --purge colloid") }},
	}
}

// rpmSteps follows a host with firewalld through the life of the .rpm. Each step needs those before it.
func (s *scenario) rpmSteps() []step {
	return []step{
		{"install", s.installRPM},
		{"container", s.runContainer},
		{"upgrade", s.upgradeRPM},
		{"remove", s.removeRPM},
		{"reinstall", s.reinstallRPM},
	}
}

func (s *scenario) installAlone() {
	s.await(booted)
	s.clean[1] = s.on(1, kernelState)
	s.on(1, "sh /root/v1/install.sh /root/v1; systemctl is-enabled colloid.target")
	s.await(s.healthy())
	s.on(1, configure)
}

// awaitOutput repeats a script on the machine until it succeeds, and returns its output.
func (s *scenario) awaitOutput(script string) string {
	return s.eventually(func() (string, error) { return machine(1).run(s.ctx, script) })
}

// runContainer reaches a container through its published port and its VIP.
func (s *scenario) runContainer() {
	s.await("colloid apply -f - <<'EOF'\n" + notes + "\nEOF")
	s.page = s.fetch(notesURL)
	s.same("page at the VIP", s.fetch(siteURL), s.page)
	s.on(1, `grep '^Seccomp:.2' /proc/$(pgrep -ox httpd)/status; `+usesIOUring)
	s.await("colloid doctor")
}

func (s *scenario) restoreSnapshot() {
	id := s.awaitOutput("colloid volumes snapshot notes | grep -oE '[0-9a-f]{12,}'")
	s.on(1, "echo changed >"+notesDirectory+"/index.html")
	s.same("page before the restore", s.fetch(notesURL), "changed\n")
	s.on(1, "colloid volumes restore notes "+id)
	s.await("grep -vx changed " + notesDirectory + "/index.html")
	s.same("page after the restore", s.fetch(notesURL), s.page)
}

// runBPF reaches a container through a VIP of the kind that needs bpfd's programs.
func (s *scenario) runBPF() {
	s.on(1, `colloid apply -f - <<'EOF'
spread tunneled {
	image localhost/box:1
	command sh -c "mkdir -p /tmp; echo hello >/tmp/index.html; exec httpd -f -p 8080 -h /tmp"
	stop_grace 1s
	vip 192.168.77.100:8081 target=8080 path=tunnel
}
EOF`)

	s.same("page", s.fetch(tunnelURL), "hello\n")
	s.await("bpftool prog | grep sched_cls")
}

func (s *scenario) runModule() {
	s.on(1, `colloid images load /root/module.wasm
		digest=$(sha256sum </root/module.wasm | cut -c-64)
		echo "wasm calculator { module file:///root/module.wasm; sha256 $digest }" | colloid apply -f -`)
	const add = "colloid wasm invoke --function add calculator 2 3"
	s.same("sum", s.awaitOutput(add), "5")
	s.on(1, "colloid wasm invoke --function recurse calculator 2>&1 | grep 'stack overflow'")
	s.same("sum after a trap", s.on(1, add), "5")
}

// remove removes the package with the command, and checks that only the data stays.
func (s *scenario) remove(command string) {
	s.same("failed units", s.on(1, "journalctl -q -u 'colloid*' | sed -n '/Failed with result/p'"), "")
	s.on(1, command+" | grep kept; test ! -e /usr/lib/colloid")
	s.same("units", s.on(1, "systemctl list-units --no-legend 'colloid*'; find /etc/systemd -name 'colloid*'"), "")
	s.same("kernel state", s.on(1, kernelState), s.clean[1])
	s.same("volume", s.on(1, "cat "+notesDirectory+"/index.html")+"\n", s.page)
	s.on(1, "test -s "+notesDirectory+"/stops")
}

// imitateSELinux installs stand-ins that log their calls. Debian's policy is not Fedora's, so the guest has none.
const imitateSELinux = `ln -s /bin/true /usr/sbin/selinuxenabled
	printf '#!/bin/sh\necho "${0##*/} $*" >>/root/selinux.log\n' | tee /usr/sbin/semanage >/usr/sbin/chcon
	chmod +x /usr/sbin/semanage /usr/sbin/chcon`

// installRPM opens the firewall with the commands of docs/guides/networking.md.
func (s *scenario) installRPM() {
	s.await(booted)
	s.await("firewall-cmd --state")
	s.on(1, imitateSELinux)
	s.on(1, `firewall-cmd --permanent --zone=trusted --add-interface=colloid+
		firewall-cmd --permanent --add-port=8090/tcp; firewall-cmd --reload`)
	s.installAlone()
	s.on(1, "grep 'semanage fcontext --add' /root/selinux.log; grep 'chcon .* /usr/lib/colloid$' /root/selinux.log")
}

const (
	editPolicies = `echo 'instances 17' >>/etc/colloid/runnerd.policy; echo '# secret' >>/etc/colloid/backup.policy`
	// policyState includes owners and modes, because some policies hold secrets.
	policyState = `cd /etc/colloid; stat -c '%n %a %U %G' *; sha256sum *`
)

// upgradeRPM upgrades and downgrades both packages. rpm runs the old package's removal scriptlets last, after the new
// package's daemons have started, so a mistake in them would stop the cell.
func (s *scenario) upgradeRPM() {
	s.on(1, "sh /root/v1/install.sh --controld /root/v1; "+editPolicies)
	s.await(s.healthy())
	policies := s.on(1, policyState)

	s.underLoad(func() {
		for _, version := range []string{"2", "1"} {
			s.switchTo(1, version)
			s.same("installed versions", s.on(1, "rpm -q --qf '%{VERSION} ' colloid colloid-controld"),
				"0.0."+version+" 0.0."+version)
			s.same("policies", s.on(1, policyState), policies)
			s.on(1, "systemctl is-enabled colloid.target; systemctl is-active colloid-controld.path")
		}
	}, notesURL)
}

func (s *scenario) removeRPM() {
	s.on(1, "! grep -e --delete /root/selinux.log")
	s.remove("rpm --erase colloid colloid-controld")
	s.on(1, "grep -e --delete /root/selinux.log")
	s.on(1, "grep 'instances 17' /etc/colloid/runnerd.policy.rpmsave")
}

// reinstallRPM checks that the data that a removal keeps is enough to bring the workload back.
func (s *scenario) reinstallRPM() {
	s.on(1, "sh /root/v2/install.sh /root/v2; systemctl is-enabled colloid.target")
	s.same("page", s.fetch(notesURL), s.page)
}
