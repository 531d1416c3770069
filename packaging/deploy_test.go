package packaging

import (
	"os/exec"
	"strings"
	"testing"

	"colloid.net/internal/testenv"
)

// actionPrelude sets up a job with a stand-in for colloid, which logs its calls. The test against hosts is in test/e2e.
const actionPrelude = `set -eu
action=$PWD/deploy/github
cd "$WORK"
mkdir bin tmp
cat >bin/colloid <<'EOF'
#!/bin/sh
echo "colloid $* host=${PREVIEW_HOST:-} keys=${COLLOID_DEPLOY_KEY:-}${COLLOID_SSH_KEY:-} file=$(cat "$COLLOID_OPERATOR_KEY")" >>calls
[ "$1" = apply ] || exit 0
echo '{"routes": [{"url": "https://waits.test", "serving": false}, {"url": "https://serves.test", "serving": true}]}'
exit "${APPLY_STATUS:-0}"
EOF
chmod +x bin/colloid
touch calls output
export PATH="$WORK/bin:$PATH" TMPDIR="$WORK/tmp" GITHUB_OUTPUT=output GITHUB_STEP_SUMMARY=summary
export GITHUB_REPOSITORY=anna/shop GITHUB_EVENT_NAME=pull_request GITHUB_REF=refs/heads/main DEFAULT_BRANCH=main APPLY_FLAGS=
export PULL_REPOSITORY=anna/shop PULL_NUMBER=12 PULL_ACTION=opened
export COLLOID_DEPLOY_KEY=secret COLLOID_SSH_KEY=secret COLLOID_KNOWN_HOSTS=host
export COLLOID_PREVIEW_DOMAIN=example.test COLLOID_DATA_FROM=staging
status=0
env $SETTINGS "$action" || status=$?
echo "status $status, $(wc -l <calls) calls, left [$(ls tmp)]"
cat calls output
`

func TestActionChoosesWhatToDeploy(t *testing.T) {
	testenv.Full(t)
	for _, program := range []string{"ssh", "jq"} {
		if _, err := exec.LookPath(program); err != nil {
			t.Skip("needs the packages openssh-client and jq")
		}
	}

	const refused = "status 2, 0 calls, left []"
	for settings, texts := range map[string][]string{
		"GITHUB_EVENT_NAME=push APPLY_FLAGS=--pull": {
			"status 0, 2 calls, left []", "apply --build --wait -o json --pull host= keys= file=secret", "url=https://serves.test\n",
		},
		"PULL_ACTION=opened": {"status 0", "--data-from staging --remove-orphans -p preview-12 host=preview-12.example.test keys= "},
		"PULL_ACTION=closed": {"status 0", "delete -p preview-12 --volumes --yes"},
		"APPLY_STATUS=3":     {"status 3, 2 calls, left []"},

		"PULL_REPOSITORY=eve/shop":                         {"status 0, 0 calls", "fork"},
		"GITHUB_EVENT_NAME=pull_request_target":            {refused},
		"GITHUB_EVENT_NAME=push GITHUB_REF=refs/tags/main": {refused},
		"PULL_ACTION=closed PULL_NUMBER=":                  {refused},
		"COLLOID_DEPLOY_KEY=":                              {refused},
		"COLLOID_CLI_URL=https://127.0.0.1:1/colloid":      {refused, "COLLOID_CLI_SHA256"},
	} {
		command := exec.CommandContext(t.Context(), "sh", "-c", actionPrelude)
		command.Env = append(command.Environ(), "WORK="+t.TempDir(), "SETTINGS="+settings)
		output, err := command.CombinedOutput()

		for _, text := range texts {
			if err != nil || !strings.Contains(string(output), text) {
				t.Errorf("%s: %v; want %q in:\n%s", settings, err, text, output)
			}
		}
	}
}
