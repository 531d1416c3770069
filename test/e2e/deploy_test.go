package e2e

import (
	"fmt"
	"os"
	"os/exec"
	"regexp"
	"strings"
	"testing"

	"golang.org/x/crypto/bcrypt"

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
	return fmt.Sprintf(`keys=~/.config/colloid/ci
		export COLLOID_DEPLOY_KEY="$(cat $keys/%[1]s.key)" COLLOID_SSH_KEY="$(cat $keys/%[1]s)" PREVIEW_AUTH="$(cat $keys/auth)"
		export COLLOID_KNOWN_HOSTS="$(cat known_hosts)" COLLOID_PREVIEW_DOMAIN=example.net COLLOID_DATA_FROM=staging
		cd repository; ../colloid-deploy %s`, operator, arguments)
}

// awaitText waits until a host name serves a text from the volume of its project.
func (p pipeline) awaitText(host, text string) {
	p.t.Helper()
	p.await(fmt.Sprintf("colloid network ingress ca >ca.pem; "+
		"curl -fsS -m 5 -u team:secret --cacert ca.pem --resolve %[1]s:443:%s https://%[1]s/data/page | grep -x %[3]s", host, p.host(1).Address, text))
}

func (p pipeline) writePage(workload, text string) {
	p.t.Helper()
	p.shell(fmt.Sprintf("colloid exec %s/0 -- busybox sh -c 'echo %s >/data/page; busybox sync'", workload, text))
}

// guideBlocks returns the code blocks of the guide that are in a language.
func (p pipeline) guideBlocks(language string) (blocks []string) {
	guide, err := os.ReadFile("../../docs/guides/deploy-on-push.md")
	p.check(err)
	for _, match := range regexp.MustCompile("(?s)```"+language+"\n(.*?)```").FindAllStringSubmatch(string(guide), -1) {
		blocks = append(blocks, match[1])
	}
	return blocks
}

// setUpRepository runs the guide's commands on the guide's project, in a checkout whose Dockerfile copies everything. It differs
// from the guide only in the local CA, and in an htpasswd that asks no question.
func (p pipeline) setUpRepository() {
	script, err := os.ReadFile("../../packaging/deploy/colloid-deploy")
	p.check(err)
	p.write("colloid-deploy", string(script))

	p.write("repository/compose.yaml", strings.Replace(p.guideBlocks("yaml")[0], "port=80", "port=80 tls=local", 1))
	p.write("repository/Dockerfile", `FROM scratch
COPY busybox /bin/
COPY . /app
STOPSIGNAL SIGKILL
CMD ["busybox", "httpd", "-f", "-h", "/"]
`)
	p.shell(`cd repository; git init -q; cp "$(command -v busybox)" .; colloid init root@host1; colloid cells add root@host2 root@host3`)

	hash, err := bcrypt.GenerateFromPassword([]byte("secret"), 5)
	p.check(err)
	commands := p.guideBlocks("sh")
	p.shell(fmt.Sprintf("htpasswd() { echo \"$2\":'%s'; echo; }\ncd repository\n%s%s", hash, commands[0], commands[1]))

	keys := p.shell("colloid exec staging-web/0 -- busybox grep -rlE 'colloid-operator-key|OPENSSH PRIVATE|^COPY' /app")
	p.same("the files of the image that have a key or the word COPY", strings.TrimSpace(keys), "/app/Dockerfile")
	p.writePage("staging-web", "staged")
}

func (p pipeline) pushToMain() {
	p.shell(p.job("ci", "deploy"), "shop: release 1")
	p.writePage("shop-web", "live")
	p.awaitText("shop.example.com", "live")

	urls := p.shell(p.job("ci", "deploy 2>/dev/null"))
	p.same("the output", strings.TrimSpace(urls), "https://shop.example.com")

	// Only the host that runs a container reports its traffic.
	p.await(`for n in 1 2 3; do colloid --ssh root@host$n status --metrics; done |
		grep '^colloid_instance_received_bytes_total{.*shop-web.*} [1-9]'`)
}

func (p pipeline) openPullRequest() {
	p.shell(p.job("previews", "preview 12"), "created with the data of staging", "https://preview-12.example.net")
	p.awaitText("preview-12.example.net", "staged")

	p.shell("colloid get preview-12-web", "mem 512mb", "size=2gb")
	for host, status := range map[string]string{"preview-12.example.net": "401", "staging.example.com": "401", "shop.example.com": "200"} {
		p.shell(fmt.Sprintf("curl -sk -w 'status %%{http_code}' --resolve %s:443:%s https://%[1]s/data/page", host, p.host(1).Address), "status "+status)
	}

	// A further push keeps the reviewers' data, and none of that reaches the original.
	p.writePage("preview-12-web", "reviewed")
	p.shell("echo 'ENV PUSH=2' >>repository/Dockerfile")
	p.shell(p.job("previews", "preview 12"), "preview-12-web updated")
	p.awaitText("preview-12.example.net", "reviewed")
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

	p.expect(1, p.job("previews", "preview 13 --at 1s"), "only the current data")
	p.write("repository/greedy.yaml", "services: {web: {mem_limit: 1g}}")
	p.shell("if (\n"+p.job("previews", "preview 13 -f compose.yaml -f greedy.yaml")+"\n); then exit 1; fi", "512mb or less")
	p.spyWithPreviewKey()

	// These name shop and staging. A project that the key cannot see may look absent to it, so only the effect counts.
	for _, id := range []string{"hop", "taging"} {
		p.shell("export COLLOID_PREVIEW_PREFIX=s\n" + p.job("previews", "remove "+id+" || true"))
	}

	p.shell("if colloid status | grep -E 'preview-(13|www)'; then exit 1; fi")
	p.awaitText("shop.example.com", "live")
	p.awaitText("staging.example.com", "staged")
}

// spyWithPreviewKey changes the script of the job, so that it prints all that the key can learn of the cluster.
func (p pipeline) spyWithPreviewKey() {
	p.write("repository/spy.colloid", "spread preview-spy { image localhost/staging-web }")
	p.shell(`sed '/^case ${1:-} in/,$d' colloid-deploy >colloid-deploy-spy; chmod +x colloid-deploy-spy
		echo 'connect; for command in status ps events volumes "images ls" "network ingress" "trust show" "apply --dry-run -f spy.colloid"; do
			colloid $command -o json || true
		done' >>colloid-deploy-spy`)
	seen := p.shell(strings.TrimSpace(p.job("previews", ""))+"-spy", "preview-12-web", "can look up only")

	digests := p.shell(`for name in shop-web staging-web; do colloid get $name | awk '$1 == "sha256" { print $2 }'; done`)
	for _, mark := range append(strings.Fields(digests), "shop") {
		if strings.Contains(seen, mark) {
			p.t.Errorf("the key sees %s in:\n%s", mark, seen)
		}
	}
}

func (p pipeline) closePullRequest() {
	p.shell(p.job("previews", "remove 12"), "preview-12-web deleted")
	p.shell(p.job("previews", "remove 12"))
	p.await("colloid status >left; colloid volumes >>left; ! grep preview-12 left")
	p.awaitText("staging.example.com", "staged")
}
