package e2e

import (
	"context"
	"crypto/x509"
	"fmt"
	"regexp"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/google/go-containerregistry/pkg/name"
	"github.com/google/go-containerregistry/pkg/v1/tarball"

	"colloid.net/internal/testenv"
	"colloid.net/test/cluster"
	"colloid.net/test/e2e/debimage"
)

// smallShop runs layoutProject on a cluster from `colloid init`. Its orders have the numbers 1 to confirmed.
type smallShop struct {
	distantShop
	confirmed atomic.Int64
}

// startSmallShop boots some machines, and sets up the named ones. init must print standing.
func startSmallShop(t *testing.T, machines int, hosts, standing string) *smallShop {
	testenv.Full(t)
	needProvisioning(t)
	image := debimage.PostgreSQL(t)
	s := &smallShop{hostsFixture: startHosts(t, machines)}
	s.check(tarball.WriteToFile(s.path("image.tar"), name.MustParseReference("localhost/postgres"), image))
	s.write("compose.yaml", layoutProject)

	s.show("colloid init --packages v1 "+hosts, standing)
	s.show("colloid images load image.tar; colloid up --wait --timeout 10m", "is synchronous")
	s.roots = x509.NewCertPool()
	s.roots.AppendCertsFromPEM([]byte(s.shell("colloid network ingress ca")))
	s.eventually("colloid exec shop-db -- psql -h localhost -c 'CREATE TABLE orders (id int)'", "CREATE TABLE")
	s.orderThrough(s.host(1))
	return s
}

// show is like shell, but logs the output, and leaves the time limit to the command.
func (s *smallShop) show(script string, texts ...string) string {
	s.t.Helper()
	began := time.Now()
	result, err := s.hosts.Shell(s.t.Context(), "exec 2>&1; "+script)
	s.t.Logf("$ %s  # %.0f s\n%s", script, time.Since(began).Seconds(), result.Output)

	isMissing := func(text string) bool { return !strings.Contains(result.Output, text) }
	if err != nil || result.Exit != 0 || slices.ContainsFunc(texts, isMissing) {
		s.t.Fatalf("got the exit status %d and %v, want the output %q", result.Exit, err, texts)
	}
	return result.Output
}

// eventually repeats a script until its output matches a pattern, and returns that output.
func (s *smallShop) eventually(script, pattern string) (output string) {
	s.t.Helper()
	s.wait(pattern, func(ctx context.Context) error {
		result, err := s.hosts.Shell(ctx, script)
		output = result.Output
		if err == nil && !regexp.MustCompile(pattern).MatchString(output) {
			time.Sleep(time.Second) // each attempt logs in to the hosts
			return fmt.Errorf("%s printed:\n%s%s", script, output, result.Errors)
		}
		return err
	})

	s.t.Logf("$ %s\n%s", script, output)
	return output
}

// advised returns the first command in a text that begins with some words.
func (s *smallShop) advised(text, words string) string {
	s.t.Helper()
	match := regexp.MustCompile("`(" + words + "[^`]*)`").FindStringSubmatch(text)
	if match == nil {
		s.t.Fatalf("no advice to run %s in:\n%s", words, text)
	}
	return match[1]
}

func (s *smallShop) tryOrder(ctx context.Context, edge *cluster.Host) error {
	err := s.order(ctx, edge, int(s.confirmed.Load())+1)
	if err == nil {
		s.confirmed.Add(1)
	}
	return err
}

// orderThrough waits until the shop takes an order, and checks that it has all earlier ones.
func (s *smallShop) orderThrough(edge *cluster.Host) {
	s.t.Helper()
	s.step("an order through "+edge.Name, func() {
		s.wait("an order through "+edge.Name, func(ctx context.Context) error { return s.tryOrder(ctx, edge) })
	})
	s.same("the orders", s.query("SELECT count(DISTINCT id) FROM orders"), fmt.Sprint(s.confirmed.Load()))
}

func (s *smallShop) query(sql string) string {
	s.t.Helper()
	return strings.TrimSpace(s.shell(`colloid exec shop-db -- psql -Atc "` + sql + `" 2>errors || cat errors`))
}

// keepOrdering orders through the first host until the result is called.
func (s *smallShop) keepOrdering() (stop func()) {
	ctx, cancel := context.WithCancel(s.t.Context())
	var visitor sync.WaitGroup
	visitor.Go(func() {
		var longest time.Duration
		for last := time.Now(); ctx.Err() == nil; time.Sleep(200 * time.Millisecond) {
			if s.tryOrder(ctx, s.host(1)) == nil {
				longest, last = max(longest, time.Since(last)), time.Now()
			}
		}
		s.t.Logf("%d orders; the longest time between two was %v", s.confirmed.Load(), longest)
	})

	s.t.Cleanup(visitor.Wait)
	return func() {
		cancel()
		visitor.Wait()
	}
}

func (s *smallShop) setUpBackups() {
	s.onAll("mkdir -p -m 777 /var/backups/colloid; systemctl restart colloid-backup")
	s.shell("colloid cluster policy add backup 'destination /var/backups/colloid' 'password secret' 'every 24h'")
	s.eventually("colloid status -o json | grep destination", "/var/backups/colloid")
}

// pair waits until the volume has two copies, and returns their hosts.
func (s *smallShop) pair() (owner, spare *cluster.Host) {
	if strings.Contains(s.eventually(`colloid volumes | awk '/^shop-db/ {print $3, $4}'`, "ok host"), "host1") {
		return s.host(1), s.host(2)
	}
	return s.host(2), s.host(1)
}

func TestPostgreSQLRunsWhileItsClusterGrowsAndShrinks(t *testing.T) {
	t.Parallel()
	s := startSmallShop(t, 3, "root@host1", "One copy, no backup")
	firstDay := strings.Fields(s.shell("colloid volumes snapshot shop-db 2>/dev/null"))[0]
	s.eventually("colloid status", "One copy, no backup")

	const startTime = "SELECT pg_postmaster_start_time()"
	started := s.query(startTime)
	stop := s.keepOrdering()
	change := func(script string, texts ...string) {
		t.Helper()
		before := s.confirmed.Load()
		s.show(script, texts...)
		s.eventually("colloid exec shop-db -- psql -Atc 'SELECT max(id) > "+fmt.Sprint(before+1)+" FROM orders'", "^t")
		s.same("the start of PostgreSQL after "+script, s.query(startTime), started)
	}

	change("colloid cells add root@host2", "Two copies, manual failover", "witness")

	witness, err := s.hosts.StartWitness(t.Context())
	s.check(err)
	change(witness.SetCommand())
	s.eventually("colloid status", "Two copies, automatic failover")

	change("colloid cells add root@host3", "Three copies, automatic failover")
	change(`sed -i '/^host root@host2/,/^}/d' colloid.cluster; colloid cluster apply --yes`)
	s.eventually("colloid status", "Two copies, automatic failover")

	s.check(s.host(1).PowerOff())
	stop()
	s.orderThrough(s.host(3))

	s.show("colloid volumes restore shop-db " + firstDay)
	s.confirmed.Store(1)
	s.orderThrough(s.host(3))
}

const notesProject = `name: notes
services:
  app: {image: localhost/postgres, command: sleep 10000, stop_signal: SIGKILL, volumes: ["data:/data"]}
volumes:
  data:
`

func TestEitherOfTwoHostsDoesEverythingAlone(t *testing.T) {
	t.Parallel()
	s := startSmallShop(t, 2, "root@host1 root@host2", "Two copies, manual failover")
	s.setUpBackups()
	owner, spare := s.pair()
	s.write("notes.yaml", notesProject)
	s.shell("colloid cells drain " + spare.Name + "; colloid up -f notes.yaml --wait; colloid cells uncordon " + spare.Name)

	works := func(survivor *cluster.Host) {
		t.Helper()
		s.orderThrough(survivor)
		s.write("compose.yaml", strings.Replace(layoutProject, "  db:\n", fmt.Sprintf("  db:\n    environment: [N=%d]\n", s.confirmed.Load()), 1))
		s.show("colloid up --wait", "shop-db updated")
		s.show("colloid rollback shop --with-data --yes --wait", "restored")
		s.orderThrough(survivor)
		s.show("colloid volumes snapshot shop-db", "committed")
		s.show("colloid backups now", "saved to")
		s.show("colloid restore shop --yes --wait", "restored")
	}

	s.step("the owner reboots alone", func() {
		s.check(spare.PowerOff())
		s.eventually("colloid status", "cell-dead")
		s.check(owner.Reboot(t.Context()))
		s.orderThrough(owner)

		status := s.eventually("colloid status", "cell-dead")
		isTrue := regexp.MustCompile("cell-dead|cell-isolated|edge-down|state-outdated|volume-degraded")
		for _, code := range regexp.MustCompile(`\[[a-z-]+\]`).FindAllString(status, -1) {
			if !isTrue.MatchString(code) {
				t.Errorf("a host that serves everything has the alarm %s", code)
			}
		}
		works(owner)
	})

	s.step("a new volume waits", func() {
		s.show("colloid up -d --wait=false -f notes.yaml -p later", "waits until "+spare.Name+" returns or is removed")
		s.check(spare.PowerOn(t.Context()))
		s.eventually("colloid volumes | grep -c ' sync  *ok '", "3")
	})

	s.step("the owner dies", func() {
		s.orderThrough(owner)
		s.check(owner.PowerOff())
		status := s.eventually("colloid status", "promote --from "+owner.Name)
		s.show(s.advised(status, "colloid volumes promote")+" --yes", "shop-db-0 is now owned", "notes-data-0 is now owned")
		works(spare)
	})

	s.step("maintenance", func() {
		s.check(owner.Replace(t.Context()))
		s.on(owner, "mkdir -p -m 777 /var/backups/colloid")
		s.show("colloid cells replace "+owner.Name+" --yes", "Two copies")
		s.show("colloid cells reboot --yes "+spare.Name, "has rebooted")
		s.orderThrough(spare)
		s.show("colloid cells upgrade --yes --packages v2")
		s.orderThrough(owner)
	})
}

func TestAddingADistantHostNeedsConfirmation(t *testing.T) {
	testenv.Full(t)
	t.Parallel()
	f := startHostsIn(t, 3, cluster.Layouts["overseas"])
	f.expect(1, "colloid init root@host1 root@host3 --packages v1", "will wait for a round trip of", "--yes")
	if output := f.shell("colloid init root@host1 root@host3 root@host2 --packages v1 --dry-run"); strings.Contains(output, "round trip") {
		t.Errorf("two of the hosts are near:\n%s", output)
	}
}

const shopReplica = "/var/lib/colloid/blockd/groups/shop-db-0"

// damage runs a script in the directory of the replica, while nothing uses that. It then cuts the power.
func (s *smallShop) damage(script string) {
	h := s.host(1)
	s.on(h, "systemctl kill --signal STOP colloid-blockd; cd "+shopReplica+"; "+script)
	s.check(h.PowerOff())
	s.check(h.PowerOn(s.t.Context()))
}

// restoreAsAdvised restores the backup, which has the first order, with the commands in a text.
func (s *smallShop) restoreAsAdvised(text string) {
	list := s.eventually(s.advised(text, "colloid backups ls"), `(?m)^[0-9a-f]{12}`)
	newest := regexp.MustCompile(`(?m)^[0-9a-f]{12}`).FindString(list)
	s.show("yes | " + strings.Replace(s.advised(text, "colloid volumes restore"), "BACKUP", newest, 1))
	s.confirmed.Store(1)
}

func (s *smallShop) rescueAsAdvised() {
	status := s.eventually("colloid status", "volumes promote")
	s.eventually("colloid volumes -o json", "last_backup") // the host has just booted
	s.restoreAsAdvised(s.show("yes | "+s.advised(status, "colloid volumes promote"), "mix old and new data", "The newest backup has"))
}

func TestOneHostRecoversByItsOwnAdvice(t *testing.T) {
	t.Parallel()
	s := startSmallShop(t, 1, "root@host1", "Set up backups")
	h := s.host(1)

	// Later writes push the configuration file out of the log, which would repair it.
	s.shell(`colloid exec shop-db -- sh -ec 'cd $PGDATA; dd if=/dev/urandom of=../ballast bs=1M count=20 conv=fsync; rm ../ballast'`)
	s.setUpBackups()
	s.show("colloid backups now", "saved to")
	s.eventually("colloid status", `(?s)OK: nothing needs attention.*DATA  One copy\n`)

	disaster := func(name string, happen func()) {
		s.step(name, func() {
			happen()
			s.orderThrough(h)
			s.eventually("colloid volumes", " sync +ok ")
		})
	}

	disaster("a power cut", func() { s.damage("true") })
	disaster("a damaged checkpoint", func() { s.damage(": >checkpoint; sync checkpoint") })
	disaster("a flipped bit", func() {
		// The file begins with "#".
		block := s.on(h, "debugfs -c -R 'bmap shop-db/data/postgresql.conf 0' "+shopReplica+"/image 2>/dev/null")
		s.damage("printf '\"' | dd of=image bs=1 conv=notrunc,fsync seek=$((" + block + " * 4096))")
		s.restoreAsAdvised(s.eventually("colloid status", "volume-sectors-lost"))
	})

	disaster("no checkpoint at all", func() {
		s.damage(": >checkpoint; : >checkpoint-copy; sync checkpoint*")
		s.rescueAsAdvised()
	})
	disaster("a damaged log", func() {
		s.damage("dd if=/dev/urandom of=log bs=1M count=64 conv=notrunc,fsync")
		s.rescueAsAdvised()
	})

	disaster("a full disk", func() {
		s.on(h, "fallocate -l $(df -B1 --output=avail /var | tail -n 1) /var/ballast || true")
		s.eventually("colloid status", `Free \d+ MiB`)
		t.Log(s.query("CREATE TABLE large AS SELECT generate_series(1, 3000000)"))

		status := s.eventually("colloid status", `Free \d+ MiB`)
		s.on(h, "truncate -s -"+regexp.MustCompile(`Free (\d+) MiB`).FindStringSubmatch(status)[1]+"M /var/ballast")
		s.eventually(`colloid exec shop-db -- sh -c 'echo x | dd of=/var/lib/postgresql/probe conv=fsync' && echo written`, "written")
	})

	s.step("the host dies", func() {
		s.shell(`colloid exec shop-db -- sh -c 'echo last words | dd of=/var/lib/postgresql/last conv=fsync'`)
		s.on(h, "rm /var/ballast; systemctl mask colloid.target; sync -f /etc")
		s.check(h.PowerOff())
		s.check(h.PowerOn(t.Context()))

		script := "cd /root; mkdir -p /mnt/old; mount --bind -o ro / /mnt/old\n"
		for _, block := range sectionBlocks(t, "guides/runbooks.md", "Get files from a dead host's disk")[1:] {
			script += block
		}
		s.on(h, script+"tar -xOf shop-db-0.tar shop-db/last | grep 'last words'; tar -tvf shop-db-0.tar shop-db/last | grep ' 999/'")
	})
}
