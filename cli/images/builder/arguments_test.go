package builder

import (
	"slices"
	"strings"
	"testing"
)

func TestCredentialsStayOutOfTheBuildersCommandLine(t *testing.T) {
	public, variables := withoutCredentials([]string{"--build-arg=NPM_TOKEN=a=b", "--build-arg=LD_PRELOAD=x", "--label=TOKEN=c", "--", "."})
	if want := []string{"--build-arg=NPM_TOKEN", "--build-arg=LD_PRELOAD=x", "--label=TOKEN=c", "--", "."}; !slices.Equal(public, want) {
		t.Errorf("got the arguments %q, want %q", public, want)
	}
	if !slices.Equal(variables, []string{"NPM_TOKEN=a=b"}) {
		t.Errorf("got the variables %q", []string(variables))
	}
}

func TestNoSettingOfABuilderCountsAsACredential(t *testing.T) {
	for _, name := range strings.Fields("DBPASSWORD SECRET_KEY_BASE MYSQL_PWD github_pat DATABASE_URI") {
		if !credentialName.MatchString(name) {
			t.Errorf("%s stays on the command line", name)
		}
	}
	for _, name := range strings.Fields("PWD PATH GIT_ASKPASS SSH_AUTH_SOCK PASSWORD_STORE_DIR DOCKER_AUTH_CONFIG BASH_ENV") {
		if credentialName.MatchString(name) {
			t.Errorf("a Compose file can set %s for the builder", name)
		}
	}
}
