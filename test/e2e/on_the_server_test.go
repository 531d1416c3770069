package e2e

import (
	"strings"
	"testing"

	"github.com/google/go-containerregistry/pkg/name"
	v1 "github.com/google/go-containerregistry/pkg/v1"
	"github.com/google/go-containerregistry/pkg/v1/tarball"

	"colloid.net/internal/testenv"
	"colloid.net/test/cluster"
	"colloid.net/test/e2e/debimage"
)

const serverProject = `x-box: &box {image: localhost/box:1, stop_signal: SIGKILL, command: sh -c "echo started; exec httpd -f -h /data"}
services:
  db: {<<: *box, volumes: ["./data:/data"], x-colloid: {ingress: shop.test port=80 tls=local}}
`

// The operator has only a server, and follows the README there.
func TestOperatorWorksOnTheServer(t *testing.T) {
	testenv.Full(t)
	needHosts(t)
	t.Parallel()
	f := startHosts(t, 2)
	server, second := f.host(1), f.host(2)
	says := func(h *cluster.Host, script string, words ...string) {
		t.Helper()
		said := f.on(h, "exec 2>&1; mkdir -p shop; cd shop; "+script)
		for _, word := range words {
			if !strings.Contains(said, word) {
				t.Errorf("%s does not say %q:\n%s", script, word, said)
			}
		}
	}

	f.write("compose.yaml", serverProject)
	f.check(tarball.WriteToFile(f.path("box.tar"), name.MustParseReference("localhost/box:1"), debimage.Image(t, v1.Config{})))
	f.shell("tar -chf - v1 box.tar compose.yaml | ssh root@host1 'mkdir shop; tar -C shop -xf -'")

	says(server, "sh v1/install.sh v1", "colloid init localhost")
	says(server, "colloid init localhost; colloid init root@localhost; cat colloid.cluster", "root@"+server.Address.String(), "Keep a copy")
	says(server, "colloid", "Usage:")
	says(server, "mkdir data; echo old >data/index.html; colloid images load box.tar; colloid up --wait --attach=false", "is synchronous", "https://shop.test")
	says(server, `COLLOID_BACKUP_PASSWORD=hunter2 colloid backups setup /var/backups/colloid; colloid backups now`,
		"Keep a new copy")
	says(server, "colloid images prune")

	const cron = "env -i HOME=/root PATH=/usr/bin:/bin "
	says(server, cron+"colloid exec -T db sh -c 'echo current >/data/index.html; sync'")

	f.check(server.Reboot(t.Context()))
	f.awaitOn(server, "cd shop; test $(colloid logs db | grep -c started) = 2")

	public := f.on(server, "ssh-keygen -qt ed25519 -N '' -f .ssh/id_ed25519; echo StrictHostKeyChecking no >.ssh/config; cat .ssh/id_ed25519.pub")
	f.on(second, "echo '"+public+"' >>.ssh/authorized_keys")
	says(server, "colloid cells add --packages v1 root@"+second.Address.String(), "your keys are on this host")

	// The second host was set up from elsewhere, so its cron job needs a key.
	const dump, advice = cron + "colloid -p shop exec -T db cat /data/index.html", "'operator NAME KEY shop-*'"
	says(second, "! "+dump, "keygen", advice)
	line := strings.TrimSpace(f.on(second, "colloid trust operator keygen 2>/dev/null"))
	says(second, "! "+dump, advice)
	says(server, "colloid cluster policy add runnerd '"+line+" shop-*'; sed s/shop.test/blog.test/ compose.yaml | colloid -f - -p blog up -d --attach=false")
	says(second, dump, "current")
	says(second, "! colloid -p blog exec db true", "confines")

	const fillIn = `sed -n 's/.*\(colloid trust add\) NAME \(.*\)PROJECT-.*/\1 cron \2shop- --host shop.test/p'`
	says(server, f.on(second, "colloid -p shop stop 2>&1 | "+fillIn))
	says(second, "colloid -p shop restart; ! colloid -p blog stop", "shop-db restarting", "not authorized")

	says(server, "colloid delete -p shop; colloid volumes export shop-data-0 - | tar -xO shop-data/index.html", "current")
	says(server, `dpkg --purge colloid >said; grep -m1 'export.*shop-data-0' said | sh; debugfs -R 'cat shop-data/index.html' shop-data-0.img`, "current")
}

// The operator has only the copy that init advised, which knows neither the second host, the witness's token nor this machine's packages.
func TestTheServerIsReplacedFromAnOldCopyOfItsFiles(t *testing.T) {
	testenv.Full(t)
	needHosts(t)
	t.Parallel()
	f := startHosts(t, 3)
	server, second, witness := f.host(1), f.host(2), f.host(3)
	f.shell(`tar -chf - v1 -C "$(dirname "$(command -v colloid)")" colloid | ssh root@host1 tar -xf -`)
	f.on(server, "./colloid init localhost --packages v1")
	f.shell(`ssh root@host1 tar -cf - .config/colloid colloid.cluster | tar -xf -`)

	public := f.on(server, "ssh-keygen -qt ed25519 -N '' -f .ssh/id_ed25519; echo StrictHostKeyChecking no >.ssh/config; cat .ssh/id_ed25519.pub")
	f.on(second, "echo '"+public+"' >>.ssh/authorized_keys")
	f.on(server, "colloid cells add root@"+second.Address.String())
	f.check(witness.InstallWitness(t.Context(), "v1"))
	f.on(server, "echo "+f.on(witness, "cat /var/lib/colloid-witness/token")+" | colloid cluster witness set https://"+witness.Address.String())
	f.check(server.Replace(t.Context()))

	f.shell("! colloid status 2>said; cat said", "colloid context set default USER@HOST", "colloid cluster pull")
	f.shell("colloid context set default root@host2; colloid cluster pull")
	f.shell("! colloid cells replace host9 2>said; cat said", "root@"+server.Address.String())
	f.shell("! colloid cells replace host1 --yes 2>said; cat said", "no packages to install")
	f.shell("colloid cells replace host1 --packages v1 --yes", server.Address.String()+" is a member")
	f.shell("colloid cluster witness test", "works")
}

func TestARemovedCronKeyRunsNoCommand(t *testing.T) {
	testenv.Full(t)
	needHosts(t)
	t.Parallel()
	f := startHosts(t, 1)
	server := f.host(1)
	says := func(script, want string) {
		t.Helper()
		if said := f.on(server, "exec 2>&1; cd shop; "+script); !strings.Contains(said, want) {
			t.Errorf("%s does not say %q:\n%s", script, want, said)
		}
	}

	f.write("compose.yaml", "services: {web: {image: localhost/box:1, stop_signal: SIGKILL, command: sleep 1000}}")
	f.check(tarball.WriteToFile(f.path("box.tar"), name.MustParseReference("localhost/box:1"), debimage.Image(t, v1.Config{})))
	f.shell("tar -chf - v1 box.tar compose.yaml | ssh root@host1 'mkdir shop; tar -C shop -xf -'")
	says("sh v1/install.sh v1; colloid init localhost; colloid images load box.tar; colloid up -d; colloid -p shop-billing up -d", "")

	const asCron = "COLLOID_OPERATOR_KEY=$PWD/cron.key colloid "
	const key = `$(` + asCron + `trust operator show | grep -oE '[0-9a-f]{64}' | head -n 1)`
	const grant = `colloid cluster policy add runnerd "operator cron ` + key + ` shop-*"`
	says(asCron+"trust operator keygen", "")
	for _, alsoInRoster := range []bool{false, true} {
		says(grant, "also workloads of shop-billing")
		if alsoInRoster {
			says("colloid trust add cron "+key+" --prefix shop-", "also workloads of shop-billing")
		}
		f.awaitOn(server, "cd shop; "+asCron+"exec web true")

		says("colloid trust rm cron", "- operator cron")
		says("! "+asCron+"exec web true", "")
	}
}
