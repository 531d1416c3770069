package e2e

import (
	"fmt"
	"strings"
	"testing"

	"colloid.net/internal/testenv"
	"colloid.net/test/e2e/debimage"
)

// witnessedProject needs only the image that witnessedImageScript builds.
const (
	witnessedProject = `name: shop
services:
  db: {build: app, volumes: ["data:/data"], command: [/busybox, sleep, 1d]}
volumes: {data: {}}`

	witnessedImageScript = `mkdir app; cp "$(command -v busybox)" app
printf 'FROM scratch\nCOPY busybox /\nSTOPSIGNAL SIGKILL\n' >app/Dockerfile`
)

func TestAnOperatorSetsChangesAndRemovesTheWitness(t *testing.T) {
	testenv.Full(t)
	t.Parallel()
	f := startHosts(t, 3)
	third := f.host(3)
	f.check(third.InstallWitness(t.Context(), "v1"))
	token := f.on(third, "cat /var/lib/colloid-witness/token")

	f.write("compose.yaml", witnessedProject)
	f.shell(witnessedImageScript)
	f.shell("export COLLOID_PACKAGES=v1; colloid init root@host1\n" + documentedBlock(t, readme, "colloid cells add") + "colloid up --build --wait")
	f.expect(1, "colloid cluster witness test", "has no witness")

	f.step("refusals", func() {
		wrongToken := fmt.Sprintf("echo %s | colloid cluster witness set https://%s", strings.Repeat("A", 26), third.Address)
		f.expect(1, wrongToken, "does not have this token", "no host was changed")

		f.on(f.host(2), "systemctl start colloid-witness")
		f.expect(1, f.host(2).WitnessCommand(), "runs on this host", "no host was changed")
		f.shell("! grep witness colloid.cluster")
	})

	f.step("set by name", func() {
		f.onAll(fmt.Sprintf("echo %s pi.test >>/etc/hosts; sync -f /etc", third.Address))
		local := strings.NewReplacer("root@pi.example.com", "root@host3", "pi.example.com", "pi.test")
		output := f.shell(local.Replace(documentedBlock(t, readme, "ssh root@pi")), "is automatic")
		output += f.shell("colloid cluster witness test; colloid cluster policy show blockd; cat colloid.cluster", "works", "token ${")
		if strings.Contains(output, token) {
			t.Errorf("the token is shown:\n%s", output)
		}
		f.same("the policy's mode", f.on(f.host(1), "stat -c '%a %G' /etc/colloid/blockd.policy"), "640 colloid-blockd")
		t.Log(output)
	})

	f.step("upgrade", func() {
		const invocation = "systemctl show -p InvocationID colloid-witness"
		before := f.on(third, invocation)
		f.shell("tar -chf - v2 | ssh root@host3 'tar -xf -; mv v2 dist'")
		f.on(third, sectionBlocks(t, "guides/upgrade.md", "Upgrade a witness")[0]+"sync -f /")
		if f.on(third, invocation) == before {
			t.Error("the witness still runs the old version")
		}

		f.on(third, "! systemctl is-active colloid-meshd")
		f.shell("colloid cluster witness test", "works")
	})

	f.step("failover", func() {
		const live = "/var/lib/colloid/mountd/groups/shop-data-0/live/lost+found"
		owner, spare := f.host(1), f.host(2)
		if _, err := f.run(owner, "test -d "+live); err != nil {
			owner, spare = spare, owner
		}

		f.check(third.PowerOff())
		f.check(third.PowerOn(t.Context()))
		f.awaitOn(third, "systemctl is-active colloid-witness")
		f.shell("echo " + token + " | colloid cluster witness set https://pi.test") // waits for the protection

		f.on(owner, "echo saved | dd conv=fsync of="+live+"/note")
		f.check(owner.PowerOff())
		f.awaitOn(spare, "grep saved "+live+"/note")
		f.expect(1, "colloid cluster witness rm", "needs all hosts")

		f.check(owner.PowerOn(t.Context()))
		f.awaitOn(owner, "colloid volumes | grep -w ok")
	})

	f.step("replace a lost witness", func() {
		f.check(third.PowerOff())
		f.expect(1, "colloid cluster witness test", "test the witness")

		server, err := f.hosts.StartWitness(t.Context())
		f.check(err)
		f.shell(server.SetCommand(), "is automatic")
	})

	if testenv.IsSoak() {
		bucket, err := f.hosts.StartBucketWitness(t.Context(), debimage.Installed(t, "conda/minio-server/bin/minio"))
		f.check(err)
		f.expect(1, strings.Replace(bucket.SetCommand(), bucket.Secret, "wrong", 1), "SignatureDoesNotMatch")
		f.shell(bucket.SetCommand(), "without TLS", "is automatic")
	}

	f.shell("colloid cluster witness rm; ! grep witness colloid.cluster", "is manual")
}
