package e2e

import (
	"strings"
	"testing"

	"colloid.net/internal/testenv"
)

// TestPackageRunsOptionalDaemons checks that each daemon that is off by default works in the sandbox of its unit.
func TestPackageRunsOptionalDaemons(t *testing.T) {
	testenv.Full(t)
	t.Parallel()
	p := startPackaged(t)
	p.step("mask a helper", p.maskHelper)
	p.step("ingress", p.enableIngress)
	p.step("notifications", p.enableNotifications)
	p.step("journal", p.enableJournal)
	p.step("console and metrics", p.enableConsole)
	p.step("backups", p.enableBackups)
	p.step("virtual IPs", p.toggleGateway)
	p.step("profiles", p.takeProfiles)
	p.step("the files of the helpers", p.confineHelpers)
	p.step("control plane", p.enableControlPlane)
}

func (p *packaged) maskHelper() {
	h := p.host(2)
	p.on(h, "systemctl mask --now colloid-bpfd.socket colloid-bpfd.service; systemctl restart colloid-meshd")
	p.awaitOn(h, "colloid status --verbose | grep -A1 'bpfd not connected' | grep 'cluster network'")
	p.on(h, "systemctl unmask colloid-bpfd.socket colloid-bpfd.service; systemctl restart colloid.target")
	p.awaitHealthy()
}

func (p *packaged) enableIngress() {
	h := p.host(1)
	p.on(h, "echo 'listen http :81' >>/etc/colloid/edged.policy")
	p.awaitOnAll("colloid network ingress | grep ' up '")

	// An upgrade makes edged execute its new binary in the same process.
	pid := p.on(h, "pgrep -x edged")
	p.switchTo(h, "v2")
	p.awaitOn(h, "test /proc/"+pid+"/exe -ef /usr/lib/colloid/edged")
	p.awaitOnAll("colloid network ingress | grep ' up '")
	p.switchTo(h, "v1")
}

// The webhook is closed, so its alarm shows that notifyd has fetched a notification and tried to deliver it.
func (p *packaged) enableNotifications() {
	h := p.host(1)
	p.same("mode of the webhooks' file", p.on(h, "stat -c '%a %G' /etc/colloid/notifyd.policy"), "640 colloid-notifyd")
	p.on(h, `echo 'webhook json http://127.0.0.1:1/' >>/etc/colloid/notifyd.policy
		echo 'spread homeless { image localhost/box:1; command true; constraint zone=none }' | colloid apply -f -`)
	p.awaitOn(h, "colloid status | grep 'cannot deliver .* refused'")
	p.on(h, "colloid delete homeless")
}

func (p *packaged) enableJournal() {
	p.onAll("echo log_journal true >>/etc/colloid/runnerd.policy; systemctl restart colloid-runnerd")
	p.awaitOn(p.host(1), `colloid apply -f - <<'EOF'
spread talker { image localhost/box:1; command sh -c "echo hello; sleep 1d"; replicas all; project shop }
EOF`)
	p.awaitOnAll("journalctl -o cat COLLOID_WORKLOAD=talker COLLOID_PROJECT=shop | grep -x hello")
	p.on(p.host(1), "colloid delete spread.talker")
}

func (p *packaged) enableConsole() {
	p.onAll("systemctl start colloid-console colloid-metrics; grep token= /run/colloid-console/url")
	p.awaitOnAll("curl -sS http://127.0.0.1:12481/metrics | grep '^colloid_up 1'")
}

func (p *packaged) enableBackups() {
	h := p.host(1)
	p.same("mode of the backup policy", p.on(h, "stat -c '%a %G' /etc/colloid/backup.policy"), "640 colloid-backup")
	p.on(h, `install -d -o colloid-backup /var/backups/colloid
		echo 'spread saved { image localhost/box:1; command sleep 1d; replicas 0; project kept }' | colloid apply -f -
		printf 'destination /var/backups/colloid\npassword test\n' >>/etc/colloid/backup.policy; colloid cluster policy check`)
	p.awaitOn(h, "colloid backup list")
	p.on(h, "colloid backups now; colloid delete saved; colloid restore kept; colloid delete saved")
}

// toggleGateway checks that gwd runs exactly while its policy needs it, and that its absence is no fault.
func (p *packaged) toggleGateway() {
	const (
		rests = "colloid status --verbose >/run/status; pgrep -lx gwd >>/run/status || true; ! grep gwd /run/status"
		runs  = "pgrep -x gwd; colloid status --verbose | grep 'gwd .* connected'"
	)

	h := p.host(1)
	p.on(h, "cp /etc/colloid/gwd.policy .; echo >/etc/colloid/gwd.policy")
	p.awaitOn(h, rests)
	p.on(h, "systemctl restart colloid.target")
	p.awaitOn(h, rests)
	p.awaitHealthy()

	p.on(h, "echo nonsense >/etc/colloid/gwd.policy")
	p.awaitOn(h, "colloid status | grep 'gwd: the policy file is unusable'")
	p.on(h, "echo >/etc/colloid/gwd.policy")
	p.awaitOn(h, rests)

	p.on(h, "cp gwd.policy /etc/colloid")
	p.awaitOn(h, runs)
	p.awaitHealthy()
}

// takeProfiles checks that no unit forbids the timers and signals that a CPU profile needs.
func (p *packaged) takeProfiles() {
	h := p.host(1)
	p.on(h, "echo 'sync_volumes true' >>/etc/colloid/mountd.policy")
	for daemon := range strings.FieldsSeq("meshd runnerd bpfd gwd volumed blockd mountd edged notifyd backup console metrics") {
		p.awaitOn(h, "colloid cells profile "+daemon+" cpu - --duration 100ms | gzip --test")
	}
}

func (p *packaged) confineHelpers() {
	h := p.host(1)
	for helper := range strings.FieldsSeq("bpfd gwd blockd edged notifyd backup console metrics") {
		root := "cd /proc/$(systemctl show --value -p MainPID colloid-" + helper + ")/root; "
		p.same("files that "+helper+" sees", p.on(h, root+"ls -d var/log var/lib/colloid/volumed run/dbus 2>/dev/null | xargs"), "")
	}

	p.on(h, "nsenter --mount --root --target $(systemctl show --value -p MainPID colloid-gwd) /bin/sh -c 'getent hosts localhost'")
	p.on(h, "grep ' /proc/sys/net rw' /proc/$(systemctl show --value -p MainPID colloid-bpfd)/mountinfo")
}

// enableControlPlane adds the controld package to a running cell, commits changes across an upgrade, and removes it.
func (p *packaged) enableControlPlane() {
	h := p.host(1)
	p.on(h, `test ! -e /usr/lib/colloid/controld; dpkg -i v1/colloid-controld_*.deb
		while systemctl -q is-active colloid-controld; do sleep 1; done
		echo 'listen :12422' >>/etc/colloid/controld.policy; colloid cluster policy check`)
	p.same("systemd-analyze verify", p.on(h, "systemd-analyze verify --man=no /usr/lib/systemd/system/colloid-controld*"), "")

	root := p.on(h, "colloid trust init >/dev/null 2>&1; colloid trust show | grep -oE '[0-9a-f]{64}' | head -1")
	p.onAll("colloid trust pin " + root)
	p.awaitOn(h, "pgrep -u colloid-controld -x controld")
	p.on(h, `colloid cluster control init host1
		echo 'spread audited { image localhost/box:1; command sleep 1d; replicas 0 }' | colloid apply -f -`)
	p.on(h, `grep '^CapBnd:.0*$' /proc/$(pgrep -x controld)/status
		! setpriv --reuid colloid-controld --groups colloid colloid ps`)
	p.awaitOnAll(`colloid cluster audit log --observations | grep "$(uname -n) .*accepted"`)

	p.switchTo(h, "v2")
	p.awaitOnAll("colloid cluster control status")
	p.on(h, "dpkg-query -W colloid-controld | grep 0.0.2; colloid delete audited")
	p.on(p.host(2), `colloid cluster audit export ledger; grep 'apply.*audited' ledger; grep 'delete.*audited' ledger
		colloid cluster audit verify --ledger ledger --root `+root)

	p.on(h, "colloid cluster control disable; dpkg --purge colloid-controld | grep kept; ! pgrep -x controld")
	p.awaitHealthy()
}
