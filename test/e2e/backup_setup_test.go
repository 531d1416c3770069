package e2e

import (
	"context"
	"fmt"
	"os"
	"os/exec"
	"regexp"
	"runtime"
	"strings"
	"testing"

	"github.com/google/go-containerregistry/pkg/name"
	v1 "github.com/google/go-containerregistry/pkg/v1"
	"github.com/google/go-containerregistry/pkg/v1/tarball"

	"colloid.net/internal/testenv"
	"colloid.net/runnerd/image/imagetest"
)

// startBucket starts an S3 server whose only key has the ID anna, and returns a destination there once it can store a file.
func startBucket(f hostsFixture, key string) string {
	f.t.Helper()
	const users = `{"identities": [{"name": "anna", "credentials": [{"accessKey": "anna", "secretKey": %q}], "actions": ["Admin"]}]}`
	server := "s3:" + (&fixture{Cluster: f.cluster, t: f.t}).startS3(fmt.Sprintf(users, key))

	attempt := 0
	f.wait("the bucket", func(ctx context.Context) error {
		attempt++
		probe := exec.CommandContext(ctx, "timeout", "30", "restic", "--no-cache", "init", "-r", fmt.Sprint(server, "/backups/probe-", attempt))
		probe.Env = append(os.Environ(), "RESTIC_PASSWORD=probe", "AWS_ACCESS_KEY_ID=anna", "AWS_SECRET_ACCESS_KEY="+key)
		if err := f.cluster.Outside(probe.Start); err != nil {
			return err
		}
		return probe.Wait()
	})
	return server + "/backups/colloid"
}

// typing returns a script that runs a command on a terminal, and types each answer once its question has appeared.
func typing(command string, questionsAndAnswers ...string) string {
	script := ": >screen; { "
	for i := 0; i < len(questionsAndAnswers); i += 2 {
		script += fmt.Sprintf("timeout 90 sh -c 'until grep -qF %q screen; do sleep 0.1; done'; sleep 0.3; echo %q; ",
			questionsAndAnswers[i], questionsAndAnswers[i+1])
	}
	return script + "} | script -qefc '" + command + "' screen"
}

func TestBackupsAreSetUpWithoutASecretInAnArgument(t *testing.T) {
	testenv.Full(t)
	needHosts(t)
	t.Parallel()

	f := startHosts(t, 2)
	bucket := startBucket(f, "right-key")
	setup := "colloid backups setup " + bucket
	f.shell("colloid init root@host1 --packages v1")
	f.write("compose.yaml", "{name: shop, services: {db: {image: 'localhost/box:1', command: sleep 9999, stop_signal: SIGKILL}}}")
	f.check(tarball.WriteToFile(f.path("box.tar"), name.MustParseReference("localhost/box:1"), imagetest.Busybox(t, runtime.GOARCH, v1.Config{})))
	f.shell("colloid images load box.tar; colloid up --wait; colloid status", "Set up notifications")

	settings := func() string { return f.shell("cat colloid.cluster; ssh root@host1 cat /etc/colloid/backup.policy") }
	refuses := func(exit int, script string, texts ...string) {
		t.Helper()
		before := settings()
		t.Log(f.expect(exit, script, texts...))
		f.same("the settings after "+script, settings(), before)
	}

	var password string
	f.step("a new bucket", func() {
		refuses(1, "COLLOID_BACKUP_PASSWORD=p COLLOID_BACKUP_KEY=anna:wrong-key "+setup, "test the destination")
		refuses(1, "COLLOID_BACKUP_KEY=anna:right-key "+setup, "COLLOID_BACKUP_PASSWORD")
		refuses(0, "COLLOID_BACKUP_PASSWORD=p COLLOID_BACKUP_KEY=anna:right-key "+setup+" --dry-run", "+ destination")

		said := f.shell(typing(setup, "Access key ID", "anna", "Secret access key", "right-key", "[y/N]", "y"), "shown only now", "backups go to")
		t.Log(said)
		password = regexp.MustCompile(`[A-Z2-7]{26}`).FindString(said)
		if password == "" || strings.Count(said, password) != 1 || strings.Contains(said, "right-key") {
			t.Fatalf("the command does not show the password once, or shows the key:\n%s", said)
		}
		f.shell("colloid backups now", "saved to")
	})

	f.step("the stored password and key stay", func() {
		refuses(0, setup, "unchanged")
		refuses(1, "COLLOID_BACKUP_PASSWORD=other "+setup, "does not open the repository")
	})

	f.step("a directory with another password", func() {
		refuses(1, "colloid backups setup /mnt/disk/colloid", "/mnt/disk/ does not exist")
		f.on(f.host(1), "mkdir /mnt/disk /srv/theirs; touch /srv/theirs/file")
		refuses(1, "colloid backups setup /srv/theirs", "permission denied")

		t.Log(f.shell(`COLLOID_BACKUP_PASSWORD='a "b" ${C}; #d' colloid backups setup /mnt/disk/colloid`, "same disk", "- s3_key"))
		f.shell("colloid backups now", "saved to /mnt/disk/colloid")
		f.on(f.host(1), `RESTIC_PASSWORD='a "b" ${C}; #d' restic --no-cache --no-lock -r /mnt/disk/colloid snapshots`)
	})

	f.step("an existing repository", func() {
		refuses(1, "COLLOID_BACKUP_KEY=anna:right-key "+setup, "do not have its password")
		said := f.shell(typing("COLLOID_BACKUP_KEY=anna:right-key "+setup, "existing repository", password, "[y/N]", "y"), "backups go to")
		if strings.Contains(said, password) {
			t.Errorf("the command shows the password:\n%s", said)
		}
		f.shell("colloid backups ls", "full")
	})

	f.step("a webhook", func() {
		said := f.shell(typing(`colloid cluster policy add notifyd "webhook json \${WEBHOOK_URL}"`, "WEBHOOK_URL", "http://127.0.0.1:1/topic;1", "[y/N]", "y"))
		if strings.Contains(said+f.shell("cat colloid.cluster"), "topic") {
			t.Errorf("the command or the cluster file shows the URL:\n%s", said)
		}
		f.on(f.host(1), "grep -F 'topic;1' /etc/colloid/notifyd.policy")
	})

	f.step("two hosts do not share a directory", func() {
		f.shell("colloid cells add root@host2 --packages v1")
		refuses(1, "colloid backups setup /srv/backups", "another place on")
		f.on(f.host(1), "! ls -A /srv | grep -e backups -e colloid")
		refuses(0, setup, "unchanged")
	})
}
