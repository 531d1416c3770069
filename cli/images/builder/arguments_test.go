package builder

import (
	"slices"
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
