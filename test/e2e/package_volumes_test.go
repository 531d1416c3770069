package e2e

import (
	"context"
	"errors"
	"fmt"
	"strings"
	"testing"
	"time"

	"colloid.net/internal/testenv"
	"colloid.net/ipc/api"
	"colloid.net/test/cluster"
)

func TestPackageKeepsVolumesAvailable(t *testing.T) {
	testenv.Full(t)
	t.Parallel()
	p := startPackaged(t)
	p.step("fail a snapshot volume over", p.failOverShop)
	p.step("deploy a synchronous volume", p.deployLedger)
	p.step("upgrade its owner", p.upgradeLedgerOwner)
	p.step("check and repair its file system", p.repairLedger)
	p.step("shut its owner down alone", p.shutDownAlone)
}

// packagedShop is a Compose project whose page is written from outside, so that only replication can bring it to
// another host.
const packagedShop = `name: shop
services:
  web:
    image: localhost/box:1
    command: httpd -f -p 8080 -h /data
    stop_grace_period: 1s
    expose: [8080]
    volumes: ["pages:/data"]
    x-colloid: {vip: "10.77.77.101:8080", replication: snapshot, failover_after: 5s, max_loss: 10m}
volumes:
  pages:
    x-colloid: {every: 5s}`

const packagedShopURL = "http://10.77.77.101:8080"

// failOverShop applies a Compose file, and cuts the power of the host that has its data.
func (p *packaged) failOverShop() {
	p.awaitOn(p.host(3), "cat >compose.yaml <<'EOF'\n"+packagedShop+"\nEOF\ncolloid up --wait")
	owner := p.hostRunning("httpd")
	p.on(owner, "cd /var/lib/colloid/volumed/groups/shop*/live/*; echo order-17 >index.html")
	p.awaitOnAll("grep -rq order-17 /var/lib/colloid/volumed/groups/shop*/chunks; colloid volumes | grep '^shop.* ok .*quorum'")
	p.fetch(packagedShopURL)
	p.undisturbed(func() { p.switchTo(owner, "v2") }, p.getting(packagedShopURL))

	p.check(owner.PowerOff())
	p.same("page after the power cut", p.fetch(packagedShopURL), "order-17\n")

	// A snapshot volume cannot know that nothing was written after its last snapshot, so it reports a possible loss.
	survivor := p.hosts.Except(owner)[0]
	p.awaitOn(survivor, "colloid status | grep 'a failover lost'")
	p.on(survivor, "colloid volumes acknowledge shop-pages-0")

	p.check(owner.PowerOn(p.t.Context()))
	p.awaitHealthy()
	p.same("page after the host returned", p.fetch(packagedShopURL), "order-17\n")
}

// packagedLedger appends the query of each request for /cgi-bin/put to a file on a synchronous volume.
const packagedLedger = `name: books
services:
  ledger:
    image: localhost/box:1
    command:
      - sh
      - -ec
      - |
        mkdir -p /tmp/cgi-bin; cd /tmp; ln -sf /data/ledger ledger
        printf '#!/bin/sh\necho\necho $$QUERY_STRING >>/data/ledger && sync /data/ledger /data && echo ok\n' >cgi-bin/put
        chmod 755 cgi-bin/put
        exec httpd -f -p 8080
    stop_grace_period: 1s
    ports: [{target: 8080, published: 8090, mode: host}]
    volumes: ["data:/data"]
    x-colloid: {replication: sync}
volumes:
  data:`

func (p *packaged) deployLedger() {
	p.onAll("echo 'sync_volumes true' >>/etc/colloid/mountd.policy; sync /etc/colloid/mountd.policy")
	p.awaitStatus("synchronous volumes to be allowed", func(s *api.Status) error {
		if len(s.SyncCells) < len(p.hosts.All) {
			return fmt.Errorf("only %v allow them", s.SyncCells)
		}
		return nil
	})

	p.on(p.host(1), "cat >books.yaml <<'EOF'\n"+packagedLedger+"\nEOF\ncolloid up -d -f books.yaml")
	p.ledgerOwner(p.hosts.All)
	p.awaitHealthy()
}

// record adds an entry to the ledger on a host.
func (p *packaged) record(h *cluster.Host, get func(url string) (string, error)) error {
	entry := fmt.Sprint(time.Now().UnixNano())
	answer, err := get(fmt.Sprintf("http://%s:8090/cgi-bin/put?%s", h.Address, entry))
	if err != nil {
		return err
	}
	if answer != "ok\n" {
		return fmt.Errorf("the ledger answered %q", answer)
	}

	p.acknowledged = append(p.acknowledged, entry)
	return nil
}

// getBriefly is like get, for a host that may be off.
func (p *packaged) getBriefly(url string) (string, error) { return p.hosts.Get(p.t.Context(), url) }

// ledgerOwner waits until one of the hosts accepts an entry, and checks that it has all that were acknowledged.
func (p *packaged) ledgerOwner(hosts []*cluster.Host) (owner *cluster.Host) {
	p.t.Helper()
	p.wait("the ledger to accept an entry", func(context.Context) error {
		var problems []error
		for _, owner = range hosts {
			err := p.record(owner, p.getBriefly)
			if err == nil {
				return nil
			}
			problems = append(problems, err)
		}
		return errors.Join(problems...)
	})

	ledger := p.fetch(fmt.Sprintf("http://%s:8090/ledger", owner.Address))
	for _, entry := range p.acknowledged {
		if !strings.Contains(ledger, entry+"\n") {
			p.t.Fatalf("%s lacks the acknowledged entry %s", owner.Name, entry)
		}
	}

	return owner
}

// cutAllPower leaves the owner off at first, so the data must come from the disks of the others.
func (p *packaged) cutAllPower() {
	owner := p.ledgerOwner(p.hosts.All)
	p.during(func() {
		time.Sleep(time.Second) // the power fails amid a stream of writes
		p.check(p.hosts.Each((*cluster.Host).PowerOff))
	}, func() error { return p.record(owner, p.getBriefly) })

	others := p.hosts.Except(owner)
	for _, h := range others {
		p.check(h.PowerOn(p.t.Context()))
	}
	p.ledgerOwner(others)

	p.check(owner.PowerOn(p.t.Context()))
	p.awaitOn(owner, "colloid volumes | grep '^books.* ok '")
}

func (p *packaged) upgradeLedgerOwner() {
	owner := p.ledgerOwner(p.hosts.All)
	p.undisturbed(func() { p.switchTo(owner, "v2") }, func() error { return p.record(owner, p.get) })
	p.ledgerOwner(p.hosts.All)
}

// repairLedger runs e2fsck within the limits of mountd's unit.
func (p *packaged) repairLedger() {
	p.on(p.ledgerOwner(p.hosts.All), "colloid volumes fsck books-ledger; colloid volumes fsck books-ledger --repair")
	p.ledgerOwner(p.hosts.All)
}

// shutDownAlone checks that an owner with unsynced data and no majority still shuts down.
func (p *packaged) shutDownAlone() {
	owner := p.ledgerOwner(p.hosts.All)
	others := p.hosts.Except(owner)
	directory := p.on(owner, "ls -d /var/lib/colloid/mountd/groups/books*/live/*data")
	for _, h := range others {
		p.on(h, `nft 'add table inet cut; add chain inet cut incoming { type filter hook input priority 0; }'
			nft add rule inet cut incoming tcp dport 12423 drop`)
	}

	p.on(owner, "systemd-run dd if=/dev/zero of="+directory+"/ballast bs=1M count=8 conv=fsync")
	p.check(owner.Reboot(p.t.Context()))
	for _, h := range others {
		p.on(h, "nft delete table inet cut")
	}

	p.on(owner, `journalctl -q -b -1 -u 'colloid*' >journal; grep 'Stopped colloid-mountd' journal
		! grep 'systemd.*timed out' journal`)
	p.ledgerOwner(p.hosts.All)
}
