package e2e

import (
	"fmt"
	"os"
	"os/exec"
	"strings"
	"testing"

	"colloid.net/internal/testenv"
)

// pipeline is a repository that colloid-deploy deploys. Anna's home directory has the keys, as a CI system's secrets.
type pipeline struct{ team }

func TestDeployOnPush(t *testing.T) {
	testenv.Full(t)
	if _, err := exec.LookPath("jq"); err != nil {
		t.Skip("needs the Debian package jq")
	}

	p := pipeline{startTeam(t, 3)}
	p.step("set up", p.setUpRepository)
	p.step("the main branch", p.pushToMain)
	p.step("a pull request", p.openPullRequest)
	p.step("the limits of the preview key", p.misusePreviewKey)
	p.step("a closed pull request", p.closePullRequest)
	p.step("JSON for scripts", p.checkJSON)
}

// job returns a script that calls colloid-deploy in the repository with the keys of an operator.
func (p pipeline) job(operator, arguments string) string {
	return fmt.Sprintf(`export COLLOID_DEPLOY_KEY="$(cat %[1]s.key)" COLLOID_SSH_KEY="$(cat %[1]s.ssh)"
		export COLLOID_KNOWN_HOSTS="$(cat known_hosts)" COLLOID_PREVIEW_DOMAIN=example.com COLLOID_DATA_FROM=staging
		cd repository; ../colloid-deploy %s`, operator, arguments)
}

// awaitText waits until a host name serves a text from the volume of its project.
func (p pipeline) awaitText(host, text string) {
	p.t.Helper()
	p.await(fmt.Sprintf("colloid network ingress ca >ca.pem; "+
		"curl -fsS -m 5 --cacert ca.pem --resolve %[1]s:443:%s https://%[1]s/data/page | grep -x %[3]s", host, p.host(1).Address, text))
}

func (p pipeline) writePage(workload, text string) {
	p.t.Helper()
	p.shell(fmt.Sprintf("colloid exec %s/0 -- busybox sh -c 'echo %s >/data/page; busybox sync'", workload, text))
}

func (p pipeline) setUpRepository() {
	script, err := os.ReadFile("../../packaging/deploy/colloid-deploy")
	p.check(err)
	p.write("colloid-deploy", string(script))

	p.shell("colloid init root@host1; colloid cells add root@host2 root@host3")
	for name, rights := range map[string]string{
		"ci":       "--prefix shop- --host shop.example.com",
		"previews": "--prefix preview- --host 'preview-*.example.com' --copy staging",
	} {
		key := strings.Fields(p.shell("COLLOID_OPERATOR_KEY=" + name + ".key colloid trust operator keygen 2>/dev/null"))[2]
		p.shell(fmt.Sprintf("ssh-keygen -q -t ed25519 -N '' -f %[1]s.ssh; colloid trust add %[1]s %s %s --ssh-key %[1]s.ssh.pub", name, key, rights))
	}

	p.writeProject("repository", "shop", `    volumes: ["data:/data"]
    x-colloid:
      ingress: ${PREVIEW_HOST:-shop.example.com} port=80 tls=local
volumes:
  data:`)
	p.shell("cp colloid.cluster repository")

	p.shell("PREVIEW_HOST=staging.example.com colloid apply -f repository/compose.yaml -p staging --build --wait")
	p.writePage("staging-web", "staged")
}

func (p pipeline) pushToMain() {
	p.shell(p.job("ci", "deploy"), "shop: release 1")
	p.writePage("shop-web", "live")
	p.awaitText("shop.example.com", "live")

	urls := p.shell(p.job("ci", "deploy 2>/dev/null"))
	p.same("the output", strings.TrimSpace(urls), "https://shop.example.com")
	p.await(`colloid status --metrics | grep '^colloid_instance_received_bytes_total{.*shop-web.*} [1-9]'`)
}

func (p pipeline) openPullRequest() {
	p.shell(p.job("previews", "preview 12"), "created with the data of staging", "https://preview-12.example.com")
	p.awaitText("preview-12.example.com", "staged")

	// A further push keeps the reviewers' data, and none of that reaches the original.
	p.writePage("preview-12-web", "reviewed")
	p.shell("echo 'ENV PUSH=2' >>repository/app/Dockerfile")
	p.shell(p.job("previews", "preview 12"), "preview-12-web updated")
	p.awaitText("preview-12.example.com", "reviewed")
	p.awaitText("staging.example.com", "staged")
}

// misusePreviewKey acts as the author of a pull request who has changed the workflow.
func (p pipeline) misusePreviewKey() {
	for _, script := range []string{
		p.job("previews", "deploy"),
		strings.Replace(p.job("previews", "preview 13"), "COLLOID_DATA_FROM=staging", "COLLOID_DATA_FROM=shop", 1),
	} {
		p.shell("if (\n"+script+"\n); then exit 1; fi", "may not")
	}

	for _, route := range []string{"shop.example.com/data", "www.example.com", "example.com", "*.example.com"} {
		apply := p.job("previews", "deploy -p preview-www")
		p.shell(fmt.Sprintf("export PREVIEW_HOST='%s'\nif (\n%s\n); then exit 1; fi", route, apply), "may not route the host")
	}

	// These name shop and staging. A project that the key cannot see may look absent to it, so only the effect counts.
	for _, id := range []string{"hop", "taging"} {
		p.shell("export COLLOID_PREVIEW_PREFIX=s\n" + p.job("previews", "remove "+id+" || true"))
	}

	p.shell("if colloid status | grep -E 'preview-(13|www)'; then exit 1; fi")
	p.awaitText("shop.example.com", "live")
	p.awaitText("staging.example.com", "staged")
}

func (p pipeline) closePullRequest() {
	p.shell(p.job("previews", "remove 12"), "preview-12-web deleted")
	p.shell(p.job("previews", "remove 12"))
	p.await("colloid status >left; colloid volumes >>left; ! grep preview-12 left")
	p.awaitText("staging.example.com", "staged")
}
